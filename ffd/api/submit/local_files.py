"""Guess which of the user's files a workflow runs, to warn if they are not sent to a daemon that cannot see them.

A false warning costs more than a missing one, because the task's own error soon shows a missing file. The guess
therefore skips every task that could have got its files in another way.
"""

import posixpath
import re
import sys
from typing import NamedTuple

from ffd.core.roles import all_role_tasks
from ffd.core.spec import Spec, Task
from ffd.core.spec_rules.command_text import command_of
from ffd.core.text import some
from ffd.portable.command_words import CODE_SUFFIXES, parse_command, without_outputs

SCANNED_TASKS_COUNT = 200
SCANNED_CHARS = 4_000  # a longer script is not examined
TOTAL_CHARS = 20_000  # of all examined scripts
MODULES_COUNT = 20
# Public images that cannot contain the user's code. Any other image might.
_BASE_IMAGE = re.compile(
    r"(docker\.io/)?(library/)?(python|ubuntu|debian|alpine|busybox|(pytorch|tensorflow|nvidia|rocm)/[\w-]+"
    r"|nvcr\.io/nvidia/[\w-]+|ghcr\.io/astral-sh/uv)([:@]|$)"
)
_GETS_FILES = re.compile(r"\b(?:cd|pushd|git|curl|wget|tar|unzip|cp|mv|ln|rsync|scp|tee|aws|gsutil|gcloud|rclone)\s|<<")


class LocalFiles(NamedTuple):
    """What a workflow appears to run from the user's machine.

    Attributes:
        warnings: A warning about the scripts, if there are any.
        modules: Top-level Python modules. Only the client can tell whether they are local or installed.
    """

    warnings: tuple[str, ...] = ()
    modules: tuple[str, ...] = ()


def local_files(spec: Spec, runs_images: bool) -> LocalFiles:
    scripts: dict[str, str] = {}  # path -> the first task that runs it
    modules: dict[str, None] = {}
    left_chars = TOTAL_CHARS
    for task in all_role_tasks(spec.tasks[:SCANNED_TASKS_COUNT]):
        text = command_of(task)
        if not task.function and not any(hint in text for hint in (".", "-m")):
            continue
        if len(text) > min(SCANNED_CHARS, left_chars):
            continue
        left_chars -= len(text)
        if _may_have_files(task, text, runs_images):
            continue
        own = {posixpath.normpath(path) for path in task.files}
        for word in without_outputs(parse_command(text)):
            is_script = word.role in ("program", "script") and word.text.endswith(CODE_SUFFIXES)
            if task.function or word.role == "module":
                name = word.text.partition(".")[0]
                if name not in sys.stdlib_module_names and not any(path.startswith(name) for path in own):
                    modules[name] = None
            elif is_script and word.path not in own and not word.path.startswith(("/", ".")):
                scripts.setdefault(word.text, task.name)
    if not scripts:
        return LocalFiles(modules=tuple(modules)[:MODULES_COUNT])
    warning = (
        f"task {next(iter(scripts.values()))} runs {some(scripts, 1)}, but tasks on this daemon cannot see your files; "
        "add `code: .` to the workflow file to send them"
    )
    return LocalFiles((warning,))


def _may_have_files(task: Task, text: str, runs_images: bool) -> bool:
    has_other_directory = not isinstance(task.workdir, str) or task.workdir.startswith(("/", "$", "~"))
    has_own_image = runs_images and bool(task.template or (task.image and not _BASE_IMAGE.match(task.image)))
    return has_other_directory or has_own_image or bool(task.file_names) or _GETS_FILES.search(text) is not None
