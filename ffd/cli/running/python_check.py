"""Warn if a workflow's tasks get the daemon's Python instead of the one that the user has activated."""

import os
import re
import shutil
from typing import TYPE_CHECKING, Any

from ffd.cli.source import Source
from ffd.core.packed_env import python_lock, python_request
from ffd.errors import FfdError

if TYPE_CHECKING:
    from ffd.client.client import Client

CHECKED_BYTES = 1 << 20  # A larger workflow file is not checked, because that would slow its submission.
SELECTS_PYTHON = re.compile(r"\bactivate\b|\bPATH=|\bmodule load\b|\b(uv|conda|mamba|micromamba|poetry|pixi) run\b")


async def python_warnings(client: Client, source: Source, ref: str) -> tuple[str, ...]:
    """Return the warning for the submitted workflow `ref`, if it needs one. The daemon must be on this machine."""
    if client._submitter_env():  # The tasks inherit this terminal's PATH.
        return ()
    environment = os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX")
    if not environment or len(source.data) > CHECKED_BYTES or not shutil.which(f"{environment}/bin/python3"):
        return ()
    directory = os.path.join(environment, "bin")
    try:
        python = (await client.status()).python
        # Compare directories, because the interpreters of different environments link to the same file.
        if not python or os.path.realpath(os.path.dirname(python)) == os.path.realpath(directory):
            return ()
        spec, programs = await client.spec(ref), set(os.listdir(directory))
    except FfdError, OSError:
        return ()  # The workflow has been accepted, so its submission must not appear to fail.
    for task in (*spec["tasks"], *spec.get("finally_tasks", ())):
        if _uses_default_python(task, programs):
            return (
                f"task {task['name']} gets the daemon's Python, {python}, and not your activated one; "
                f'to use yours, add env: {{PATH: "{directory}:$PATH"}} to the task or to `defaults`',
            )
    return ()


def _uses_default_python(task: dict[str, Any], programs: set[str]) -> bool:
    """Return whether a compiled task runs Python, or one of the environment's `programs`, from the daemon's PATH."""
    from ffd.portable.command_words import WORD

    if task["kind"] == "sbatch":  # It gets its submitter's variables under every daemon.
        return False
    text = " ".join(map(str, (task.get("script", ""), *task.get("argv", ()))))
    env = task.get("env", {})
    has_own = task.get("image") or "PATH" in env or python_lock(env) or python_request(env)
    words = WORD.findall(text)
    names_python = any(word.rstrip("0123456789.").endswith("/python") for word in words)
    if has_own or names_python or SELECTS_PYTHON.search(text):
        return False
    return bool(task.get("function")) or any(word in programs or word.endswith((".py", ".sh")) for word in words)
