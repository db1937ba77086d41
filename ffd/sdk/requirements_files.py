"""Find the index options and the project files that a task's Python requirements refer to.

uv interprets the requirements. ffd only needs to know which files of the snapshot decide the result, so that editing
one of them resolves the requirements again. For example, `requirements.txt` may contain:

    -r conf/base.txt
    --extra-index-url https://example.com/simple
    ./libs/parser

Then `files` is `[requirements.txt, conf/base.txt, libs/parser]`, `packages` is `[libs/parser]`, and `options` has the
second line. A *request* is the task's `python` field as a dict.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping
from typing import Any

from ffd.errors import Refusal

FILES_COUNT = 200  # maximum number of files and directories that the requirements of one environment may refer to
FILE_BYTES = 16 << 20  # maximum size of a requirements file or uv.lock
METADATA_FILES = ("pyproject.toml", "setup.cfg", "setup.py")
LONG_NAMES = {
    "-r": "--requirement",
    "-c": "--constraint",
    "-e": "--editable",
    "-i": "--index-url",
    "-f": "--find-links",
}
INDEX_OPTIONS = ("--index-url", "--extra-index-url", "--find-links", "--no-index", "--no-binary", "--only-binary")
_OPTION = re.compile(r"(-[a-z]|--[a-z-]+)[\s=]*(.*)")
_NAMED = re.compile(r"[\w.-]+\s*(\[[^]]*\])?\s*@\s*")
_ARCHIVE = re.compile(r".*\.(whl|zip|tar\.\w+|tgz)")
_LOCKED_PATH = re.compile(r'^source = \{ (?:editable|directory|path|registry) = "([^"]+)"', re.MULTILINE)
_DYNAMIC_FILE = re.compile(r"""[\w./-]+\.(?:txt|in)\b""")


def logical_lines(text: str) -> list[str]:
    """Split a requirements file into its entries, without comments and line continuations."""
    lines = (re.sub(r"(^|\s)#.*", "", line).strip() for line in re.sub(r"\\\r?\n", " ", text).splitlines())
    return [" ".join(line.split()) for line in lines if line]


def split_option(line: str) -> tuple[str, str]:
    """Return the long name and the value of an option, or `("", line)` for a requirement."""
    match = _OPTION.fullmatch(line)
    return (LONG_NAMES.get(match[1], match[1]), match[2].strip("\"'")) if match else ("", line)


def local_path(requirement: str) -> str:
    """Return the relative path that a requirement such as `./lib[gpu]` or `lib @ file:lib` names, or else ""."""
    named = _NAMED.match(requirement)
    location = re.split(r"\s*;|\s--|\[|#", requirement[named.end() if named else 0 :])[0].strip()
    location = re.sub(r"^(file://)?\$\{PROJECT_ROOT\}|^file:(?!/)", "./", location)
    is_path = named or location.startswith(".") or "/" in location or _ARCHIVE.fullmatch(location)
    return posixpath.normpath(location) if is_path and _is_relative(location) else ""


def _is_relative(location: str) -> bool:
    return not location.startswith(("/", "$", "~")) and ":" not in location


class RequirementSources:
    """The files and options of one request. Raises `Refusal` if the request refers to a file that is missing.

    Args:
        read: Returns the content of a file in the snapshot.
        exists: Returns whether the snapshot has a file or directory.

    Attributes:
        files: The files and directories that decide what is installed.
        packages: The `files` that are installed themselves, such as wheels. The project is never one of them.
        options: The lines with index options, with paths relative to the snapshot's root.
    """

    def __init__(self, request: Mapping[str, Any], read: Callable[[str], bytes], exists: Callable[[str], bool]) -> None:
        self.files: list[str] = []
        self.packages: list[str] = []
        self.options: list[str] = []
        self._read, self._exists = read, exists
        requirements = request.get("requirements", [])
        if "project" in request:
            self._add_project(request["project"])
        elif not isinstance(requirements, str):
            self._add_lines("\n".join(requirements), "", "python.requirements")
        elif posixpath.basename(requirements) in METADATA_FILES:
            self._add(requirements, "python.requirements")
            self._add_metadata(posixpath.dirname(requirements))
        else:
            self._add_file(requirements, "python.requirements")

    def _add(self, path: str, origin: str) -> bool:
        """Add a path that `origin` refers to, and return whether it is new."""
        if path in self.files:
            return False
        if path.split("/")[0] == ".." or not self._exists(path):
            hint = "check the path, and run `ffd code ls FILE` to see what `code` leaves out"
            raise Refusal(f"{origin} refers to {path[:200]}, which is not in the code snapshot", hint=hint)
        if len(self.files) >= FILES_COUNT:
            raise Refusal(f"the Python requirements refer to more than FILES_COUNT = {FILES_COUNT} files", code="limit")
        self.files.append(path)
        return True

    def _add_package(self, path: str, origin: str) -> None:
        self._add(path, origin)
        if path not in self.packages:
            self.packages.append(path)

    def _text(self, path: str) -> str:
        data = self._read(path)
        if len(data) > FILE_BYTES:
            raise Refusal(f"{path} is larger than FILE_BYTES = {FILE_BYTES} bytes", code="limit")
        is_utf16 = data.startswith((b"\xff\xfe", b"\xfe\xff"))  # as `pip freeze > FILE` writes in PowerShell
        return data.decode("utf-16" if is_utf16 else "utf-8-sig", "replace")

    def _add_file(self, path: str, origin: str) -> None:
        if self._add(path, origin):
            self._add_lines(self._text(path), posixpath.dirname(path), path)

    def _add_lines(self, text: str, directory: str, origin: str) -> None:
        for line in logical_lines(text):
            option, value = split_option(line)
            beside = posixpath.normpath(posixpath.join(directory, value))
            if option in ("--requirement", "--constraint") and _is_relative(value):
                self._add_file(beside, origin)
            elif option in INDEX_OPTIONS:
                if option.endswith(("-url", "-links")) and _is_relative(value):
                    value = beside if self._exists(beside) else posixpath.normpath(value)
                    self._add_package(value, origin)
                self.options.append(f"{option} {value}".strip())
            elif option in ("", "--editable") and (path := local_path(f"_ @ {value}" if option else value)):
                if path == ".":
                    self._add_metadata("")
                else:
                    self._add_package(path, origin)

    def _add_metadata(self, directory: str) -> None:
        """Add the files that declare a project's dependencies, and the requirements files that they seem to read."""
        for path in (posixpath.normpath(posixpath.join(directory, name)) for name in METADATA_FILES):
            if self._exists(path):
                self._add(path, path)
                for name in _DYNAMIC_FILE.findall(self._text(path)):
                    if self._exists(other := posixpath.normpath(posixpath.join(directory, name))):
                        self._add(other, path)

    def _add_project(self, project: str) -> None:
        def inside(name: str) -> str:
            return posixpath.normpath(posixpath.join(project, name))

        self._add(inside("pyproject.toml"), "python.project")
        if not self._exists(inside("uv.lock")):
            hint = "run `uv lock` and submit again, or write python: {requirements: pyproject.toml}"
            raise Refusal(f"python.project needs {inside('uv.lock')}, which is not in the code snapshot", hint=hint)
        for path in filter(self._exists, map(inside, ("uv.lock", "uv.toml", ".python-version"))):
            self._add(path, "python.project")
        for path in _LOCKED_PATH.findall(self._text(inside("uv.lock"))):
            if _is_relative(path) and path != ".":
                self._add_package(inside(path), inside("uv.lock"))
