"""Read-only access to the stored state when no daemon is running, e.g. for `ffd ls` and `ffd logs` after `ffd run`.

The reader takes no lease and does not contact the runtime, so running tasks are shown in their last recorded state. Any
number of readers can run at once, even while a daemon is starting.
"""

from ffd.daemon.backend.engine import DaemonEngine
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.loaded_term import LoadedTerm
from ffd.daemon.running_term import NO_DAEMON_ERROR
from ffd.daemon.telemetry import NoMetrics
from ffd.daemon.write_path import recovery
from ffd.plugins.support.runtime_history import read_periods


async def engine(deps: Dependencies) -> DaemonEngine:
    """Load the stored state and return a read-only engine for it."""
    metrics = NoMetrics()
    state, head = await recovery.load(deps, None)
    term = LoadedTerm(deps, state, head.number, metrics)
    if (await read_periods(term.records.get))[-1].work_dir:  # Only a daemon knows which nodes Slurm offers.
        state.capacity.batch_note = "no daemon is running"
    await term.cleanup.adopt_policy(term.records, is_new_database=not head.number)  # to show when workflows expire
    term.inbox.refuse_commands(NO_DAEMON_ERROR)
    reader = DaemonEngine(deps, metrics)
    reader.term = term
    return reader
