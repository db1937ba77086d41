"""Put two runs' results side by side. A run that declares none has the outputs of its final tasks instead."""

from itertools import islice
from typing import Any

import msgspec

from ffd.core.final_tasks import final_task_names
from ffd.core.state.apply import State
from ffd.core.trials.run_results import run_results
from ffd.core.workflow.expr_context import output_values
from ffd.daemon.backend.diff.report import DIFFERENCES_COUNT, DIGEST_CHARS
from ffd.daemon.backend.diff.text_diff import clipped, excerpts
from ffd.protocol.diff_shapes import Difference


def read_outputs(workflow: int, state: State) -> dict[str, str]:
    """Return the text of each result, or of each final output under a name such as `score.accuracy`."""
    live = state.workflows[workflow]
    if live.dag.definition.run_results:
        return {name: _text(value) for name, value in run_results(live).values.items()}
    needs = {name: [need.task for need in live.dag.tasks[name].needs] for name in live.dag.main_names}
    succeeded = [name for name in final_task_names(needs) if live.tasks[name].row.state == "succeeded"]
    values = ((f"{task}.{name}", value) for task in succeeded for name, value in output_values(live, task).items())
    return {name: _text(value) for name, value in islice(values, DIFFERENCES_COUNT)}


def compare_outputs(a: dict[str, str], b: dict[str, str]) -> tuple[Difference, ...]:
    pairs = []
    for name in islice(a | b, DIFFERENCES_COUNT):
        old, new = a.get(name, ""), b.get(name, "")
        texts = (clipped(old), clipped(new)) if old == new else excerpts(old, new)
        pairs.append(Difference("output", clipped(name), *texts))
    return tuple(pairs)


def _text(value: Any) -> str:
    """Format a value as JSON. An artifact is named by its checksum, because its path differs between runs."""
    if isinstance(value, dict) and "uri" in value and isinstance(value.get("sha256"), str):
        return f"sha256:{value['sha256'][:DIGEST_CHARS]}"
    return msgspec.json.encode(value, order="deterministic").decode()
