"""Keep a task from resuming its checkpoints with other bucket objects than it had before.

A task with `checkpoint` reports the version of each bucket input after the download (`runner.inputs.bucket_versions`).

    attempt 1   s3://data/train/ has the version 4f1c                   is recorded
    attempt 2   it has 9b07, and there are checkpoints                  fails with the cause `input`
    attempt 3   follows `ffd retry`, so the user has seen that error    is recorded, and resumes

Each item has the record `input-versions/RUN-ID/TASK/ITEM`, which is deleted with its run.
"""

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from ffd.core.model import AttemptId, Item
from ffd.core.workflow.skipped_attempts import checkpoint_generation
from ffd.daemon.loaded_term import LoadedTerm
from ffd.errors import Refusal
from ffd.protocol.shapes import StagingState

INPUT_VERSIONS = "input-versions/"


class InputVersions(msgspec.Struct, frozen=True):
    """The bucket inputs with which an item has saved its checkpoints."""

    generation: int  # changes when the task starts over
    versions: dict[str, str]  # by the digest of the URI
    refused_round: int | None = None  # the run's round in which an attempt was refused for other versions


async def compare_inputs(term: LoadedTerm, attempt: AttemptId, item: Item, parts: dict[str, str]) -> StagingState:
    """Record the versions in `parts`, or answer with those that have changed if the attempt must not resume.

    The part `has_files` is present if the checkpoint directory has files.
    """
    live = term.state.workflows[attempt.workflow]
    task = live.tasks[attempt.task]
    if not live.dag.spec.keeps_values or "changed_input" in task.vertex.spec.accept_doubts:
        return StagingState(True)
    versions = {uri: version for uri, version in parts.items() if uri != "has_files"}
    resumes = "has_files" in parts or item.checkpoint is not None
    this_round = live.row.round
    new = InputVersions(checkpoint_generation(task, attempt.item), versions)

    key = f"{INPUT_VERSIONS}{attempt.workflow}/{attempt.task}/{attempt.item}"
    record = await term.records.get(key)
    old = None if record is None else msgspec.json.decode(record, type=InputVersions)
    changed = {}
    if old is not None and old.generation == new.generation and resumes:
        if old.refused_round in (None, this_round):
            changed = {uri: version for uri, version in versions.items() if old.versions.get(uri, version) != version}
        if changed:
            new = replace(old, refused_round=this_round)
    if new != old:
        with suppress(Refusal):  # A full disk must not fail a healthy task.
            await term.records.write({key: msgspec.json.encode(new)})
    return StagingState(not changed, [changed])
