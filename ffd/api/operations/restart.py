"""Restart a task of a running workflow, for both gRPC and HTTP."""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from ffd.api.access import Access, Change
from ffd.api.limits import check_name
from ffd.core.commands import Restart, Restarted
from ffd.core.roles import all_role_tasks
from ffd.errors import Refusal


async def restart_task(
    access: Access,
    ref: str,
    project: str,
    key: str,
    change: Change | None,
    *,
    task: str,
    item: int,
    without: Sequence[str],
    pause: bool,
    if_round: int,
) -> Restarted:
    """Send a `Restart` command. `change` comes from `Submitter.compile_update`, which checks it like a submission."""
    if item < -1:
        raise Refusal(f"item must be an index, or -1 for all items, got {item}", field="item")
    arguments: dict[str, Any] = {
        "task": check_name(task, "task", access.limits),
        "item": item,
        "without": tuple(dict.fromkeys(check_name(node, "without", access.limits) for node in without)),
        "pause": pause,
    }
    if change is not None:
        _check_secrets_exist(change, task)
        arguments |= {"spec": change.spec, "given": change.params, "file_digests": change.file_digests}
        arguments |= {"code": change.code, "code_commit": change.code_commit, "doubts": change.doubts}
    answer = await access.control(Restart, ref, project, key, if_round=if_round, **arguments)
    assert isinstance(answer, Restarted)
    return replace(answer, warnings=change.warnings + answer.warnings) if change else answer


def _check_secrets_exist(change: Change, name: str) -> None:
    """Raise `Refusal` if the runtime lacks a secret of the task `name`, or of any task if that is empty.

    A submission only gets the runtime's warning, but a restarted task would fail before anyone could act on it.
    """
    tasks = (*change.spec.tasks, *change.spec.finally_tasks) if change.spec else ()
    programs = all_role_tasks(task for task in tasks if name in ("", task.name))
    needed = {secret for each in programs for secret in each.secrets.values()}
    for secret, warning in change.missing_secrets.items():
        if secret in needed:
            raise Refusal(warning, field="secrets")
