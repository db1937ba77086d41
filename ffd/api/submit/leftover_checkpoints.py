"""Warn if all items of a fan-out, such as a sweep, may resume from an old checkpoint that was sent with the code.

The warning is stored with the run, as the doubt `old_checkpoint`. It concerns only tasks without `checkpoint.path`. The
file must be named like a checkpoint, and the program must name it and appear to resume. A checkpoint that the command
names is an input.
"""

import posixpath
import re
from typing import TYPE_CHECKING

from ffd.api.engine import Engine
from ffd.api.submit.code_snapshots import SnapshotReader
from ffd.core.spec import Spec, Task
from ffd.core.spec_rules.command_text import command_of, literal_text
from ffd.core.workflow.doubts import Doubts, new_doubt
from ffd.portable.program_files import has_name, program_files

if TYPE_CHECKING:
    from ffd.sdk.snapshots.archive import Archive

TASKS_COUNT = 8  # Further fan-outs are not checked.
CHECKPOINTS_COUNT = 20  # nor are further files
_CHECKPOINT = re.compile(
    r"(ckpt|checkpoint|(^|/)(last|latest)\b).*\.(pt|pth|pkl|bin|npz|tar|safetensors|keras|h5)$|\.ckpt$"
    r"|(^|/)(ckpt|checkpoint)(\.json|\.txt)?$"
)
_RESUMES = re.compile(r"resume|last_checkpoint|exists\(|is_?file\(|FileNotFoundError|(\[|test) (! )?-[efs] ")


async def old_checkpoint_doubts(reader: SnapshotReader, engine: Engine, project: str, code: str, spec: Spec) -> Doubts:
    """Return a doubt for each fan-out whose items would all resume from a checkpoint in the snapshot `code`."""
    tasks = [task for task in spec.tasks if task.is_fanout and not (task.checkpoint and task.checkpoint.path)]
    if not tasks:
        return ()
    return await reader.inspect(engine, project, code, lambda archive: _doubts(archive, tasks[:TASKS_COUNT], spec))


def _doubts(archive: Archive, tasks: list[Task], spec: Spec) -> Doubts:
    paths = [path for path in archive.paths if _CHECKPOINT.search(path) and "pretrained" not in path]
    doubts = []
    for task in tasks if paths else ():
        if path := _resumed_path(archive, task, spec, paths[:CHECKPOINTS_COUNT]):
            text = (
                f"the code snapshot has {path}, so every item may resume from it; "
                "to start from the beginning, leave it out with --exclude or `code.exclude`; "
                "if it is an input, accept the doubt `old_checkpoint` (`ffd docs attention#accept-a-doubt`)"
            )
            doubts.append(new_doubt("old_checkpoint", text, task.name))
    return tuple(doubts)


def _resumed_path(archive: Archive, task: Task, spec: Spec, paths: list[str]) -> str:
    """Return the first of `paths` from which the task's program appears to resume, or ""."""
    workdir = task.workdir if isinstance(task.workdir, str) else ""
    command = command_of(task)
    files = program_files(command, archive.read, workdir)
    program = "\n".join((command, *files.values()))
    if not _RESUMES.search(program):
        return ""

    inputs = str((task.matrix, task.foreach, [param.default for param in spec.params]))
    if not _RESUMES.search(task.script):  # Otherwise, the script names the file in order to test for it.
        inputs += literal_text(task)
    for path in paths:
        directory, name = posixpath.split(path)
        has_directory = bool(directory) and re.search(rf"""["'= ](\./)?{re.escape(directory)}/?(["'\s]|$)""", program)
        if (has_name(program, name) or has_directory) and not has_name(inputs, name):
            return path
    return ""
