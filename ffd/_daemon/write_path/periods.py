"""The retention periods that are in effect for the workflows without a `ttl`.

A workflow expires only by a period that someone wrote. The periods have one of three sources:

    none       Nothing expires. This is the default.
    settings   The settings state a period or enable the archive. A period that they omit has its default.
    inherited  A shared daemon has used the database since before 0.5.0, and may rely on both defaults.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from ffd._config.settings import Retention, Settings
from ffd.core._document.scalars import NEVER_MS
from ffd.core.model import Listing

Source = Literal["none", "settings", "inherited"]
PERIOD_NAMES = {"success_ms": "successful", "failure_ms": "failed and cancelled"}  # with the runs that they apply to


class Periods(msgspec.Struct, frozen=True):
    """How long finished workflows without a `ttl` are kept.

    Attributes:
        success_ms: The period of successful workflows, or 0 to keep them forever.
        failure_ms: The period of failed and cancelled workflows, or 0 to keep them forever.
        implied: The names of the periods above that are in effect although the settings omit them.
    """

    success_ms: int = 0
    failure_ms: int = 0
    implied: tuple[str, ...] = ()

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

    def warnings(self) -> tuple[str, ...]:
        """Return a warning for each period that applies although the settings do not state it."""
        return tuple(map(implied_warning, self.implied))


def implied_warning(name: str) -> str:
    days = getattr(Retention(), name) // 86_400_000
    return (
        f"{PERIOD_NAMES[name]} runs are deleted after {days} days, although no setting says so "
        f'(set retention.{name} to "{days}d", or to 0 to keep them)'
    )


def stated_periods(settings: Settings) -> set[str]:
    """Return the names of the `[retention]` settings that were set explicitly.

    A setting counts if it appears in a settings file, or if its value differs from the default.
    """
    values = msgspec.structs.asdict(settings.retention)
    defaults = msgspec.structs.asdict(Retention())
    changed = {name for name in values if values[name] != defaults[name]}
    return changed.union(settings.retention._stated() or ())


def has_archive(settings: Settings) -> bool:
    return "archive" in settings.plugins and settings.plugins["archive"].enabled


def source_of(settings: Settings, previous: Source | None) -> Source:
    """Return where this daemon's retention periods come from.

    `previous` is what this returned for the database's last leader, or None if no release since 0.5.0 has led it. A
    database that has once had "none" or "settings" never goes back to "inherited".
    """
    if has_archive(settings) or stated_periods(settings).intersection(PERIOD_NAMES):
        return "settings"
    has_sign_on = "oidc" in settings.plugins and settings.plugins["oidc"].issuers
    is_shared = settings.daemon.tokens_file or has_sign_on
    if is_shared and previous in (None, "inherited"):
        return "inherited"
    return "none"
