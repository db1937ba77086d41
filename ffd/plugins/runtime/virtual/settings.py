"""The table [virtual]: settings of the runtime `virtual`. Apart from it, so that reading a file imports no runtime."""

from __future__ import annotations

import msgspec


class VirtualSettings(msgspec.Struct, frozen=True, kw_only=True):
    places_itself: bool = False  # the cluster chooses nodes by itself, as Kubernetes does with pods
    spare: str = ""  # NODESxGPUS:MODEL that come when work waits for room, as from a batch system; "" = none
    spare_start_ms: int = 30_000  # until a spare node is there
    spare_life_ms: int = 3_600_000  # how long it stays; 0 = for good
