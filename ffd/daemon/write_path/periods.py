"""The retention periods that are in effect for the workflows without a `ttl`.

A workflow expires only by a period that someone wrote. An omitted period keeps it forever.
"""

import msgspec

from ffd.core.model import Listing
from ffd.core.spec_rules.scalars import NEVER_MS
from ffd.host.config.settings import Retention, Settings

PERIOD_NAMES = ("success_ms", "failure_ms")


class Periods(msgspec.Struct, frozen=True):
    """How long finished workflows without a `ttl` are kept.

    Attributes:
        success_ms: The period of successful workflows, or 0 to keep them forever.
        failure_ms: The period of failed and cancelled workflows, or 0 to keep them forever.
    """

    success_ms: int = 0
    failure_ms: int = 0

    def period_ms(self, state: str, ttl_ms: int) -> int:
        """Return how long a workflow that ends in `state` is kept, or `NEVER_MS` if it never expires.

        `ttl_ms` is the workflow's own `ttl`, which takes precedence unless it is 0.
        """
        if state == "succeeded":
            return ttl_ms or self.success_ms or NEVER_MS
        return ttl_ms or self.failure_ms or NEVER_MS

    def expires_at_ms(self, listing: Listing) -> int:
        """Return when a workflow expires, or 0 if it is unfinished or never expires."""
        period_ms = self.period_ms(listing.state, listing.keep_ms)
        if listing.live or period_ms >= NEVER_MS:
            return 0
        return listing.ended_at_ms + period_ms


def stated_periods(settings: Settings) -> set[str]:
    """Return the names of the `[retention]` settings that were set explicitly.

    A setting counts if it appears in a settings file, or if its value differs from the default.
    """
    values = msgspec.structs.asdict(settings.retention)
    defaults = msgspec.structs.asdict(Retention())
    changed = {name for name in values if values[name] != defaults[name]}
    return changed.union(settings.retention.stated() or ())
