"""Add, move and remove a run's tags (`ffd set RUN tag=prod`). Anyone with `write` in its project may."""

from __future__ import annotations

from msgspec.structs import replace

from ffd._api.access import Access
from ffd.core.commands import SetTag, Tagged
from ffd.core.spec import Spec
from ffd.protocol._tag_names import check_tag

LISTED_ARTIFACTS_COUNT = 20


async def set_tag(access: Access, ref: str, project: str, key: str, tag: str, remove: bool) -> Tagged:
    workflow = await access.locate(ref, project, to_change=True)
    done = await access.control(SetTag, str(workflow), "", key, tag=check_tag(tag), remove=remove)
    if not isinstance(done, Tagged):  # a repeated idempotency key
        done = Tagged(done.workflow, done.handle, done.state, done.duplicate)
    if remove:
        return done
    run = await access.engine.stored_run(workflow)
    return replace(done, unstored=tuple(_unstored_artifacts(run.spec)[:LISTED_ARTIFACTS_COUNT]))


def _unstored_artifacts(spec: Spec) -> list[str]:
    return [
        f"{task.name}/{name}"
        for task in spec.tasks + spec.finally_tasks
        for name in task.outputs
        if task.is_artifact(name) and not task.is_stored_artifact(name)
    ]
