"""Let uv run although a project's `required-version` excludes it.

A user cannot choose the uv of a daemon or an image, so ffd only warns. uv has no option to skip this one setting. The
task's private copy of the settings file is therefore exchanged for one that accepts any version while uv runs.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ffd.errors import Refusal
from ffd.portable.notices import notice
from ffd.runner.python_env.requirements_files import upwards
from ffd.runner.python_env.uv_runner import Uv

_SETTING = re.compile(rb"""((?<![\w-])required-version["']?\s*=\s*)("[^"\n]+"|'[^'\n]+')""")
_MISMATCH = re.compile(r"Required uv version `([^`]+)` does not match the running version `([^`]+)`")


@contextmanager
def ignoring_required_version(uv: Uv, root: str, settings: str) -> Iterator[None]:
    """Lift the requirement in this block if `uv` does not meet it, and set `uv.unmet_version`.

    `settings` is the directory of the snapshot in `root` where uv starts its search for settings, or "" for none.
    """
    directories = upwards(settings) if settings else ()
    files = [Path(root, directory, name) for directory in directories for name in ("uv.toml", "pyproject.toml")]
    files = [file for file in files if file.is_file() and _SETTING.search(file.read_bytes())]
    with ExitStack() as restore:
        if files and (mismatch := _mismatch(uv, str(Path(root, settings)))):
            uv.unmet_version = required, running = mismatch[1].replace(" ", ""), mismatch[2]
            notice(f"using uv {running}, although the project's `required-version` is {required}")
            for file, content in [(file, file.read_bytes()) for file in files]:
                original = shutil.move(str(file), tempfile.mkdtemp(dir=uv.scratch))
                restore.callback(shutil.move, original, str(file))
                file.write_bytes(_SETTING.sub(rb'\1">=0"', content))
        yield


def _mismatch(uv: Uv, project: str) -> re.Match[str] | None:
    try:
        uv.run("cache", "dir", "--project", project, is_quiet=True)
    except Refusal as error:  # The real command reports any other error.
        return _MISMATCH.search(error.message)
    return None
