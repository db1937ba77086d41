"""Delete the secrets that came with a submission, such as API keys, once its run has been deleted or archived."""

from __future__ import annotations

from functools import partial

from ffd.daemon.jobs.removals import unless_full
from ffd.daemon.loaded_term import LoadedTerm
from ffd.plugins.ports import Store
from ffd.plugins.secrets.run_secrets import RUN_SECRETS, record_key


async def delete_unused_run_secrets(term: LoadedTerm, store: Store) -> bool:
    """Delete the keys of all runs that are not in the store. Return False if a full disk prevents that.

    Comparing all records with the store also finds those that a crash or a concurrent key rotation has left.
    """
    after = ""
    while page := await term.records.scan(RUN_SECRETS, after=after):
        after = page[-1][0]
        workflows = [int(key.removeprefix(RUN_SECRETS)) for key, _ in page]
        stored = await store.read_heads(workflows)
        changes = {record_key(workflow): None for workflow in workflows if workflow not in stored}
        if changes and not await unless_full(term, partial(term.records.write, changes)):
            return False
    return True
