"""Delete audit entries that are older than `retention.audit_ms`. Only the leader does this."""

from ffd.api.auth import audit
from ffd.daemon.backend.engine import DaemonEngine
from ffd.daemon.dependencies import Dependencies
from ffd.errors import FfdError

FIRST_MS = 10_000
EVERY_MS = 3_600_000
SWEEPS_PER_PERIOD = 10  # entries are kept at most 10% too long
BATCH_COUNT = 250  # entries deleted per commit
PAUSE_MS = 20  # lets other commands through between batches


async def sweep_audit_log(deps: Dependencies, engine: DaemonEngine) -> None:
    """Delete expired entries periodically until cancelled. Return at once if entries are kept forever."""
    kept_ms, pause_ms = deps.settings.retention.audit_ms, FIRST_MS
    while kept_ms:
        await deps.clock.sleep_ms(pause_ms)
        pause_ms = max(FIRST_MS, min(EVERY_MS, kept_ms // SWEEPS_PER_PERIOD))
        if (term := engine.term) is None or not term.cleanup.may_delete:
            continue
        try:
            with term.cleanup.step("audit"):
                if await audit.delete_before(term.records, deps.clock.wall_ms() - kept_ms, BATCH_COUNT) == BATCH_COUNT:
                    pause_ms = PAUSE_MS
        except FfdError as error:
            deps.log.warning("audit log cleanup failed; retrying at the next interval", reason=error.message)
