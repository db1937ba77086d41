"""The colors and symbols that identify tenants on the GPU map and in its legend."""

from collections.abc import Mapping
from typing import NamedTuple

from rich.style import Style

# From the 256-color palette, close to the Okabe-Ito set for color-blind readers. Red is reserved for failures.
COLORS = (74, 178, 36, 175, 62, 149, 173, 140)
OTHER_COLOR = 245
LETTERS, OTHER_LETTER = "ABCDEFGH", "O"
FULL, PARTLY = "■", "▪"


class Look(NamedTuple):
    """How to draw a cell that a tenant uses fully or partly."""

    full: str
    partly: str
    style: Style


class TenantStyles:
    """Give each of the largest tenants its own look, which it keeps for as long as it is among them.

    With `use_letters`, tenants are told apart by letters, because colors or Unicode are not available.
    """

    def __init__(self, use_letters: bool) -> None:
        def look(color: int, letter: str) -> Look:
            symbols = (letter, letter.lower()) if use_letters else (FULL, PARTLY)
            return Look(*symbols, Style(color=f"color({color})"))

        self._looks = [look(color, letter) for color, letter in zip(COLORS, LETTERS, strict=True)]
        self.other = look(OTHER_COLOR, OTHER_LETTER)
        self.assigned: dict[str, Look] = {}

    def update(self, used: Mapping[str, int]) -> None:
        """Assign looks to the largest users. A tenant loses its look only when a larger one needs it."""
        largest = sorted(filter(None, used), key=lambda tenant: (-used[tenant], tenant))[: len(self._looks)]
        for tenant in largest:
            if tenant not in self.assigned:
                look = next((look for look in self._looks if look not in self.assigned.values()), None)
                look = look or self.assigned.pop(next(name for name in self.assigned if name not in largest))
                self.assigned[tenant] = look

    def of(self, tenant: str) -> Look:
        return self.assigned.get(tenant, self.other)
