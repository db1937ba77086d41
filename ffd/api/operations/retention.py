"""Set how long a run is kept (`ffd set RUN ttl=...`), and delete a run or its trials' files (`ffd rm`).

Anyone with `write` may keep a run for longer. Shortening its period or deleting it is for its submitter and the
project's admins.
"""

from collections.abc import Sequence

from ffd.api.access import Access
from ffd.api.auth.permissions import holds
from ffd.api.limits import check_name
from ffd.core.commands import Done, Remove, RemoveFiles, SetTtl
from ffd.core.handlers.preconditions import not_owner_error, refuse_if_tagged, unfinished_error
from ffd.core.model import TERMINAL
from ffd.core.pages import WorkflowPage
from ffd.core.spec_rules import scalars
from ffd.errors import Refusal
from ffd.protocol.removal_shapes import FileRemoval, Removal


async def set_ttl(access: Access, ref: str, project: str, key: str, ttl: str) -> Done:
    page = await access.engine.workflow(await access.locate(ref, project, to_change=True))
    try:
        ttl_ms = scalars.ttl_ms(check_name(ttl, "ttl", access.limits))
    except scalars.InvalidScalar as error:
        raise Refusal(error.message, field="ttl", hint=error.hint) from None
    if not ttl_ms:
        hint = f"keep the run with `never`, or delete it with `ffd rm {page.handle}`"
        raise Refusal("the ttl must be longer than zero", field="ttl", hint=hint)
    return await access.control(SetTtl, str(page.id), "", key, ttl_ms=ttl_ms, may_shorten=may_delete(access, page))


async def remove(access: Access, ref: str, project: str, *, dry_run: bool, if_round: int) -> Removal:
    page = await _find_deletable(access, ref, project, dry_run)
    plan = await access.engine.plan_removal(page.id, access.may_use)
    if dry_run:
        return plan
    await access.control(Remove, str(page.id), "", "", if_round=if_round)
    return await access.engine.finish_removal(plan, access.may_use)


async def remove_files(
    access: Access, ref: str, project: str, task: str, items: Sequence[int], *, dry_run: bool, if_round: int
) -> FileRemoval:
    page = await _find_deletable(access, ref, project, dry_run)
    check_name(task, "task", access.limits)
    indexes = tuple(sorted(set(items)))
    if not dry_run:
        await access.control(RemoveFiles, str(page.id), "", "", if_round=if_round, task=task, items=indexes)
    return await access.engine.item_files(page.id, task, indexes, checks=dry_run)


async def _find_deletable(access: Access, ref: str, project: str, dry_run: bool) -> WorkflowPage:
    """Return the run that `ref` names in full, if the caller may delete it."""
    page = await access.engine.workflow(await access.locate(ref, project, to_change=True))
    if not may_delete(access, page):
        raise access.refused(not_owner_error(f"delete {page.handle}"), page.project, page.handle)
    if ref not in (page.handle, str(page.id)):
        message = f"deleting a run requires its full name or its ID, not {ref!r}"
        raise Refusal(message, field="ref", hint=f"the newest match is {page.handle}; list all runs with `ffd ls`")
    if refusal := refuse_if_tagged(page.handle, page.tags):
        raise refusal
    if dry_run and page.state not in TERMINAL:  # Otherwise, the core checks this.
        raise unfinished_error(page.handle)
    return page


def may_delete(access: Access, page: WorkflowPage) -> bool:
    return page.by == access.principal.name or holds(access.principal, "project_admin", page.project)
