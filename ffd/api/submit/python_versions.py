"""Tell the version of a Python interpreter on this machine from its files, without running it.

/usr/bin/python3 -> python3.11         the link's target
.venv/bin/torchrun                     the interpreter in its #! line
.venv/bin/python, a copy               `version` in .venv/pyvenv.cfg
~/.pyenv/shims/python                  the newest of the versions that pyenv's settings name
"""

import os
import re
from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath

from ffd.portable.program_files import read_file

_IN_NAME = re.compile(r"python3\.(\d{1,2})")
_IN_VENV = re.compile(rb"^version(?:_info)? *= *3\.(\d{1,2})\b", re.MULTILINE)
_IN_PYENV = re.compile(r"3\.(\d{1,2})\b")


def minor_version(program: str, directory: str, environments: Iterable[Mapping[str, object]]) -> int:
    """Return the 11 of Python 3.11, or 0 if unknown. `program` starts in `directory` with one of `environments`."""
    parent, name = os.path.split(program)
    if os.path.basename(parent) == "shims" and not _IN_NAME.fullmatch(name):
        return _pyenv_minor(os.path.dirname(parent), directory, environments)
    if not name.startswith("python"):
        first_line = (read_file(parent, name) or b"").partition(b"\n")[0]
        if not first_line.startswith(b"#!/") or b"\0" in first_line:
            return 0
        program = os.fsdecode(first_line[2:].strip())
    if version := _IN_NAME.fullmatch(os.path.basename(os.path.realpath(program))):
        return int(version[1])
    settings = _IN_VENV.search(read_file(os.path.dirname(program), "../pyvenv.cfg") or b"")
    return int(settings[1]) if settings else 0


def _pyenv_minor(root: str, directory: str, environments: Iterable[Mapping[str, object]]) -> int:
    start = PurePosixPath(directory)
    if not start.is_absolute():
        return 0
    files = [read_file(str(each), ".python-version") for each in (start, *start.parents)]
    files.append(read_file(root, "version") or b"system")
    settings = [content.decode(errors="replace") for content in files if content]
    settings += [str(each["PYENV_VERSION"]) for each in environments if "PYENV_VERSION" in each]
    versions = [_IN_PYENV.match(setting) for setting in settings]
    return max(int(version[1]) for version in versions if version) if all(versions) else 0
