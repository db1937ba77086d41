"""Fail a task whose program succeeded, but whose result is incomplete.

`report_handlers` and `completion` check three cases: an output could not be stored or an artifact has stale files
(`lost_output_cause`), a job script left its work to another Slurm job (`unfollowed_job_cause`), or no trial of a sweep
has a score (`empty_ranking_cause`). Runs from before 0.12.0 lack `Spec.keeps_values`, and fail in none of these cases.

The failure's kind is `output`, which is never retried automatically, because the program has done its work. The
attempt's stored artifacts stay with its item, as after `store_on_failure`.

An output that the program never set, or that is NaN or None, is only a warning: the program may have meant that.
"""

import math
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from ffd.core import events as ev
from ffd.core.handlers.failure_artifacts import is_valid_upload
from ffd.core.handlers.result_doubts import ranked_output
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Attempt, AttemptId, Cause
from ffd.core.reports import ReplicaExited
from ffd.core.row_parts.failure_artifact import FailureArtifact
from ffd.core.spec import Task
from ffd.core.text import some
from ffd.core.trials.copy_outputs import trial_values
from ffd.core.workflow.files.artifact_changes import STALE
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.outputs import SHOWN_CHARS, is_no_value_warning, stored_elements

_OUTPUT_FILE: Final = "$FFD_OUTPUT"  # Each `output_fault` about the file names it, and none about an artifact does.


def lost_output_cause(
    live: LiveWorkflow, spec: Task, outputs: Mapping[str, Any], warnings: Mapping[str, str]
) -> Cause | None:
    """Return a failure if an artifact has stale files, or the value of a declared output could not be stored.

    `outputs` has the stored values. `warnings` has the reasons by output name, and the output file's fault under "".
    """
    if not live.dag.spec.keeps_values:
        return None
    stale = [text for key, text in warnings.items() if key.startswith(STALE)]
    if stale and "artifact" not in spec.accept_doubts:
        return Cause("output", f"the program succeeded, but {stale[0]}", spec.gang.lead_rank, 0)
    if "discarded_output" in spec.accept_doubts:
        return None
    declared = [name for name in spec.outputs if not spec.is_artifact(name)]
    problems = [warnings[name] for name in declared if name in warnings and not is_no_value_warning(name, warnings)]
    unset = [name for name in declared if name not in outputs and name not in warnings]
    if unset and _OUTPUT_FILE in warnings.get("", ""):
        problems.append(f"{warnings['']}, so there is no value for {some(unset)}")
    if not problems:
        return None

    message = f"the program succeeded, but {problems[0]}"
    if others := {name: outputs[name] for name in declared if name in outputs and name not in warnings}:
        message += f"; its other outputs were {msgspec.json.encode(others).decode()[:SHOWN_CHARS]}"
    if artifacts := [name for name in outputs if name in spec.outputs and spec.is_artifact(name)]:
        message += f"; kept artifacts: {some(artifacts)}"
    return Cause("output", message, spec.gang.lead_rank, 0)


def unset_replaced_outputs(
    context: StepContext, attempt_id: AttemptId, attempt: Attempt, warnings: Mapping[str, str]
) -> None:
    """Remove the earlier value of each output that was last set to NaN, so that a diverged trial has no score."""
    names = [name for name in warnings if name in attempt.outputs and is_no_value_warning(name, warnings)]
    if names:
        context.emit(ev.OutputsSet(attempt_id, {}, unset=tuple(names)))


def keep_artifacts(context: StepContext, live: LiveWorkflow, attempt: AttemptId, outputs: dict[str, Any]) -> None:
    """Record the stored files among the `outputs` of an attempt that fails. Files on shared storage stay in place."""
    spec = live.spec_of(attempt.task, attempt.item)
    uploads = {name: value for name, value in outputs.items() if name in spec.outputs and spec.is_artifact(name)}
    for number, element in enumerate(stored_elements(outputs)):
        uploads[f"{element.output}_{number}"] = {"uri": element.uri, "size": element.size, "sha256": element.digest}
    kept = [
        FailureArtifact(name, attempt.attempt, spec.gang.lead_rank, upload["uri"], upload["size"], upload["sha256"])
        for name, upload in uploads.items()
        if name not in spec.stored_on_failure and is_valid_upload(upload, live.row.project)
    ]
    if kept:
        context.emit(ev.FailureArtifactsStored(attempt, tuple(kept)))


def unfollowed_job_cause(live: LiveWorkflow, task: LiveTask, report: ReplicaExited) -> Cause | None:
    """Return a failure if a job script has left its work to another job, and a later task would start too early."""
    if not task.vertex.children or "unfollowed_job" in task.vertex.spec.accept_doubts:
        return None
    for doubt in report.doubts:
        if doubt.kind == "unfollowed_job" and live.dag.spec.keeps_values:
            message = f"{doubt.text}; for a side job that no task needs, set `accept_doubts: [unfollowed_job]`"
            return Cause("output", message, report.rank, 0)
    return None


def empty_ranking_cause(live: LiveWorkflow, name: str) -> Cause | None:
    """Return a failure if the run ranks the trials of a task, and none of those that succeeded has a value."""
    ranked_task, output = ranked_output(live)
    if ranked_task != name or not live.dag.spec.keeps_values:
        return None
    if not live.tasks[name].vertex.spec.is_fanout and len(live.dag.copies.get(name, ())) < 2:
        return None
    values = trial_values(live, name, output)
    if not values or any(isinstance(value, int | float) and math.isfinite(value) for value in values):
        return None
    message = (
        f"no trial has a number for {output}, so there is no best one; the trials' files are kept; "
        f"check that the program sets {output} or that the metrics' `regex` matches it, and that it is not NaN"
    )
    return Cause("output", message)
