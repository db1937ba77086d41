"""The `[virtual]` settings. They have their own module so that loading settings does not import the runtime."""

import msgspec


class VirtualSettings(msgspec.Struct, frozen=True, kw_only=True):
    places_itself: bool = False  # Let the cluster choose the nodes, as Kubernetes does for pods.
    spare: str = ""  # Nodes to add when tasks wait for capacity, in the form NODESxGPUS:MODEL; "" = none.
    spare_start_ms: int = 30_000  # Time that a spare node takes to start.
    spare_life_ms: int = 3_600_000  # Lifetime of a spare node; 0 = unlimited.
