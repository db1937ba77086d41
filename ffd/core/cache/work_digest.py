"""Hash an item's work, so that a wrapper can tell an up-to-date artifact from one that other work left behind.

`make data.csv` leaves its artifact untouched in a second run. That is right if the same work made the file. The digest
has the form COMMAND.INPUTS:

* COMMAND covers the evaluated definition, `cache.files` and the checksums of the dependencies' artifacts. If a
  dependency has no artifacts, nothing says what it has left, so COMMAND covers all params too.
* INPUTS covers what the program can read through the SDK. It counts only if the program does so.

Unlike a cache key, the digest stays the same if a dependency runs again with the same result.
"""

from hashlib import blake2b
from typing import Any

from ffd.core.cache.cache_key import KEY_BYTES
from ffd.core.spec import Task
from ffd.core.workflow.expr_context import ExprContext, late_params
from ffd.core.workflow.live import LiveWorkflow
from ffd.core.workflow.same_work import declared_files, encode, program, visible_params


def work_digest(live: LiveWorkflow, task: Task, item: int, evaluated_fields: list[Any]) -> str:
    """Return the digest of an item's work, or "" if it has no artifacts or a value cannot be encoded."""
    if not any(task.is_artifact(name) for name in task.outputs):
        return ""
    try:
        upstream_files, sdk_inputs = _upstream_digests(live, task)
        files = declared_files(task, live.row.file_digests)
        version = task.cache.version if task.cache else ""
        command = _digest((program(task, ""), evaluated_fields, files, version, upstream_files))
        inputs = _digest((sdk_inputs, ExprContext(live, task, item).binding()))
    except ValueError, OverflowError:
        return ""
    return f"{command}.{inputs}"


def _upstream_digests(live: LiveWorkflow, task: Task) -> tuple[str, str]:
    """Return the parts of COMMAND and INPUTS that all items share. Each dependency is hashed only once."""
    params = {**visible_params(live.dag, live.row.params, task.name), **late_params(live, task.name)}
    files: list[Any] = []
    outputs: list[str] = []
    for need in task.needs:
        artifacts_digest, outputs_digest = _result_digests(live, need.task)
        files.append(artifacts_digest or params)
        outputs.append(outputs_digest)
    return _digest(files), _digest((params, outputs))


def _result_digests(live: LiveWorkflow, name: str) -> tuple[str, str]:
    """Return the digests of a finished task's artifacts and of all its outputs. Each is "" if there are none."""
    task = live.tasks[name]
    if not task.row.ended_at_ms:
        return "", ""
    if live.fingerprints is None:
        live.fingerprints = {}
    entry = f"{name}/{live.row.round}/{task.row.ended_at_ms}"
    if entry not in live.fingerprints:
        spec = task.vertex.spec
        results = [item.outputs for item in task.items if item.outputs]
        artifacts = [result.get(key) for key in spec.outputs if spec.is_artifact(key) for result in results]
        contents = [each.get("sha256") or each.get("uri") for each in artifacts if isinstance(each, dict)]
        live.fingerprints[entry] = (_digest(contents) if contents else "", _digest(results) if results else "")
    digests: tuple[str, str] = live.fingerprints[entry]
    return digests


def _digest(value: Any) -> str:
    return blake2b(encode(value), digest_size=KEY_BYTES).hexdigest()
