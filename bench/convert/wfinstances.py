"""Reduce WfCommons' workflow executions (WfFormat 1.5) to graphs, and compute their reference makespans."""

import json
from pathlib import Path
from typing import Any

from bench.convert.files import SourceError, reading
from bench.scheduling.dag_reference import DagTask, makespans

MAX_FILE_BYTES = 4 << 20  # The subset leaves out the largest executions.
SLOT_COUNTS = (8, 64)
MS = 1_000


def convert(clone: Path) -> dict[str, str]:
    lines = []
    reference = {}
    for path in _subset(clone):
        with reading(path) as text:
            tasks = _tasks(json.loads(text)["workflow"])
            reference[path.stem] = {f"p{count}": makespans(tasks, count) for count in SLOT_COUNTS}
        rows = [{"runtime_s": task.duration_ms / MS, "parents": task.parents} for task in tasks]
        lines.append(json.dumps({"id": path.stem, "tasks": rows}) + "\n")
    if not lines:
        raise SourceError(f"{clone}: there are no workflow executions")
    return {"dag/wfinstances.jsonl.gz": "".join(lines), "dag/wfinstances_reference.json": json.dumps(reference)}


def _subset(clone: Path) -> list[Path]:
    """Select every second execution of each directory, in order of name, among those below `MAX_FILE_BYTES`."""
    families: dict[Path, list[Path]] = {}
    for path in sorted(clone.glob("[!.]*/**/*.json")):
        if path.stat().st_size < MAX_FILE_BYTES:
            families.setdefault(path.parent, []).append(path)
    return [path for paths in families.values() for path in paths[::2]]


def _tasks(workflow: Any) -> list[DagTask]:
    specified = workflow["specification"]["tasks"]
    indexes = {task["id"]: k for k, task in enumerate(specified)}
    if not specified or len(indexes) != len(specified):
        raise ValueError("the workflow must have tasks, each with its own ID")
    runtimes_s = {task["id"]: float(task["runtimeInSeconds"]) for task in workflow["execution"]["tasks"]}
    tasks = []
    for task in specified:
        runtime_s = round(runtimes_s[task["id"]], 3)
        if runtime_s < 0:
            raise ValueError(f"task {task['id']} has a negative run time")
        parents = {indexes[parent] for parent in task["parents"]}
        tasks.append(DagTask(round(runtime_s * MS), tuple(sorted(parents))))
    return tasks
