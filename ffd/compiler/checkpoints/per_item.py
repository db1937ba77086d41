"""Keep the items of a fan-out from resuming each other's checkpoints in `$FFD_RUN_DIR`.

    train:
      foreach: [a, b]
      checkpoint: {path: $FFD_RUN_DIR/out}
      run: python train.py --out "$FFD_CHECKPOINT_DIR"

This path would give both items one directory. No other field names it, so each item gets ffd's own checkpoint directory
instead. If another field does name it, the workflow relies on the location, and keeps it.
"""

import posixpath
import re

from msgspec.structs import replace

from ffd.compiler.diagnostics import Diagnostics
from ffd.core.spec import RUN_DIR_PREFIX, SUBWORKFLOW_SEPARATOR, Spec, Task
from ffd.core.spec_rules.command_text import literal_text, with_placeholders

_RUN_DIR_ENTRY = re.compile(r"""FFD_RUN_DIR\}?"?(?:/"?(\w[\w.-]*))?""")  # The group is the name that follows, if any.


def separate_item_checkpoints(spec: Spec, faults: Diagnostics) -> Spec:
    """Set `Checkpoint.is_per_item` where the rule above applies, and warn that other tasks cannot use the path."""
    tasks = (*spec.tasks, *spec.finally_tasks)
    paths = {task.name: path for task in tasks if (path := _fixed_path(task))}
    if not paths:
        return spec
    mentions = {task.name: text for task in tasks if "FFD_RUN_DIR" in (text := literal_text(task))}
    named_paths = {path for path in set(paths.values()) if any(_has_path(text, path) for text in mentions.values())}
    owners: dict[str, set[str]] = {}  # checkpoint path -> the tasks that have it, counting a task's copies once
    for task in tasks:
        if task.checkpoint is not None and task.checkpoint.is_in_run_dir:
            owners.setdefault(with_placeholders(task.checkpoint.path), set()).add(
                task.name.split(SUBWORKFLOW_SEPARATOR)[-1]
            )
    separated = {name: path for name, path in paths.items() if path not in named_paths and len(owners[path]) == 1}
    if not separated:
        return spec

    name, path = next(iter(separated.items()))
    message = f"the items of `{name}` would share {path}, so each gets its own $FFD_CHECKPOINT_DIR outside $FFD_RUN_DIR"
    hint = "to let other tasks read the checkpoints, put the item's value in the path; otherwise, remove `path`"
    section = "tasks" if any(task.name == name for task in spec.tasks) else "finally"
    faults.add((section, name, "checkpoint", "path"), message, hint=hint, warning=True)

    def separate(task: Task) -> Task:
        if task.checkpoint is None or task.name not in separated:
            return task
        return replace(task, checkpoint=replace(task.checkpoint, is_in_run_dir=False, is_per_item=True))

    return replace(spec, tasks=tuple(map(separate, spec.tasks)), finally_tasks=tuple(map(separate, spec.finally_tasks)))


def _fixed_path(task: Task) -> str:
    """Return the `checkpoint.path` of a fan-out if it is in $FFD_RUN_DIR and has no expression, or else ""."""
    checkpoint = task.checkpoint
    if task.is_fanout and checkpoint is not None and checkpoint.is_in_run_dir and isinstance(checkpoint.path, str):
        return checkpoint.path
    return ""


def _has_path(text: str, path: str) -> bool:
    """Return whether `text` names `$FFD_RUN_DIR/out`, also in two steps, as in `cd $FFD_RUN_DIR; ls out`."""
    name = posixpath.normpath("/" + RUN_DIR_PREFIX.sub("", path).lstrip("/")).split("/")[1]
    entries = _RUN_DIR_ENTRY.findall(text)
    if not name or name in entries:
        return True
    return "" in entries and re.search(rf"(?<![\w.-]){re.escape(name)}(?![\w.-])", text) is not None
