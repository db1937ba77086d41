"""Check at submission that the files that tasks need in order to start exist and have valid syntax.

The daemon lists the files (`api.submit.task_programs`). Whoever has them checks them: the client for a new snapshot,
because a dry run uploads nothing and only the client knows what it left out, and the daemon in other cases.

Syntax is checked in a child process with a time limit, because deeply nested source can stall or crash a parser.
Nothing that a file contains is executed. Each problem is a warning's text. If the task is sure to fail, the text is a
`CertainMistake`, a subclass of `str`.
"""

from __future__ import annotations

import os
import posixpath
import re
import stat
import subprocess
import sys
import time
from collections.abc import Iterable, Mapping
from itertools import islice
from typing import NamedTuple, Protocol

from ffd.portable.mistakes import CertainMistake, as_warning, prefixed
from ffd.portable.shell_commands import ShellScript

PARSED_BYTES = 512 << 10  # The syntax of a larger file is not checked.
PARSE_TIMEOUT_S = 3.0  # for all files of one submission
WARNINGS_COUNT = 5
LISTED_COUNT = 500  # names in which to look for a similar one
MESSAGE_CHARS = 120
OLDEST_PYTHON_MINOR = 7  # Earlier versions accept `async` as a name.
NOT_IN_SNAPSHOT = "is not in the code snapshot"
BASH = "/bin/bash"

_PARSE_PYTHON = """
import resource, sys
try:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))
except (OSError, ValueError):
    pass
try:
    compile(sys.stdin.buffer.read(), "", "exec", dont_inherit=True)
except SyntaxError as error:
    if error.lineno:
        sys.stderr.write(f"line {error.lineno}: syntax error: {error.msg}")
"""
_SYNTAX_ERROR = re.compile(r"line (\d+): (?:syntax error:? ?|(?=unexpected EOF))(.*)")
# The weights of keywords that must balance. In a valid script, those of each table add up to 0.
_BLOCKS = ({"if": 1, "fi": -1}, {"if": 1, "elif": 1, "then": -1}, {"do": 1, "done": -1}, {"{": 1, "}": -1})
_LOOPS = {"for": 1, "while": 1, "until": 1, "select": 1, "do": -1}
_SHELL_SHEBANG = re.compile(rb"#! ?(?:/usr)?/bin/(?:env )?(?:ba)?sh\b")
_COMMAND_WITH_CR = re.compile(rb"^[^#\n]*\r$", re.MULTILINE)
# Bash may never parse the text after `exit` or `exec`, such as an archive, and an alias can change the syntax.
_CHANGES_PARSING = re.compile(
    rb"^(?:exit\b.*\n\s*[^\s#]|exec [^<>\d].*[^\\]\n\s*[^\s#]|[ \t]{0,40}alias )", re.MULTILINE
)


class NeededFile(NamedTuple):
    """A file that a task names.

    Attributes:
        path: The normalized path, relative to the snapshot or the submit directory, or absolute.
        role: "python" or "shell" for an interpreter's script, "executable" for a command, "directory" for a working
            directory, and "argument" for a word that may be no path at all.
        python_minor: The 11 of the task's Python 3.11, or 0 if the version is unknown.
        may_appear: Whether something could create the file before the task starts.
    """

    task: str
    path: str
    role: str
    python_minor: int = 0
    may_appear: bool = False


class Files(Protocol):
    """The files among which a task starts."""

    def kind(self, path: str) -> str:
        """Return "file", "executable", "missing", or "other" for a directory and for anything unknown."""

    def read(self, path: str) -> bytes:
        """Return a file's content, or nothing if it is unreadable or larger than `PARSED_BYTES`."""

    def names(self, directory: str) -> Iterable[str]:
        """Return the paths that may have been meant instead of a missing one in `directory`."""


class DiskFiles:
    """The files below a directory of this machine."""

    def __init__(self, root: str) -> None:
        self._root = root

    def kind(self, path: str) -> str:
        try:
            mode = os.stat(os.path.join(self._root, path)).st_mode
        except (FileNotFoundError, NotADirectoryError):
            return "missing"
        except (OSError, ValueError):
            return "other"
        if not stat.S_ISREG(mode):
            return "other"
        return "executable" if mode & 0o111 else "file"

    def read(self, path: str) -> bytes:
        try:
            with open(os.path.join(self._root, path), "rb") as file:
                content = file.read(PARSED_BYTES + 1)
        except OSError:
            return b""
        return content if len(content) <= PARSED_BYTES else b""

    def names(self, directory: str) -> Iterable[str]:
        try:
            with os.scandir(os.path.join(self._root, directory)) as entries:
                return [posixpath.join(directory, entry.name) for entry in islice(entries, LISTED_COUNT)]
        except OSError:
            return []


class ProgramCheck:
    """The check of one submission.

    Args:
        absence: What to say about a missing file, such as "does not exist".
        left_out: Why a path that the user has is not among `files`. The path of a directory ends with a slash.
    """

    def __init__(self, files: Files, absence: str, left_out: Mapping[str, str] | None = None) -> None:
        self._files = files
        self._absence = absence
        self._left_out = left_out or {}
        self._deadline = time.monotonic() + PARSE_TIMEOUT_S

    def warnings(self, needed_files: Iterable[NeededFile]) -> list[str]:
        """Return the first few warnings. A file is named once, with the first task that needs it."""
        warnings: dict[str, str] = {}
        for needed in needed_files:
            is_named = any(f"{needed.path}/".startswith(f"{path}/") for path in warnings)  # or its directory is
            if is_named or len(warnings) == WARNINGS_COUNT:
                continue
            problem = self._problem(needed)
            if problem:
                verb = {"argument": "names", "directory": "works in"}.get(needed.role, "runs")
                warnings[needed.path] = prefixed(f"task {needed.task} {verb} {printable(needed.path)}, which ", problem)
        return list(warnings.values())

    def _problem(self, needed: NeededFile) -> str:
        kind = self._files.kind(needed.path)
        if kind == "missing":
            if needed.may_appear or needed.role == "argument":
                return ""
            hint = self._suggestion(needed.path)
            if self._absence != NOT_IN_SNAPSHOT:  # The user can still create it.
                return as_warning(self._absence, hint, is_certain=False)
            return CertainMistake(self._absence, hint or "correct the path, which is relative to the code directory")
        if kind == "other" or needed.role == "directory":
            return ""
        if reason := self._omission(needed.path):
            if needed.may_appear:
                return ""
            hint = "if the task reads it, add it to `code.include`"
            return as_warning(f"the code snapshot leaves out ({reason})", hint, needed.role != "argument")
        if needed.role == "argument":
            return ""
        if needed.role == "executable" and kind != "executable":
            hint = "use `chmod +x`, or put its interpreter before it"
            return "" if needed.may_appear else as_warning("is not executable", hint, self._absence == NOT_IN_SNAPSHOT)
        problem = self.content_problem(needed, self._files.read(needed.path))
        # `str` makes a `CertainMistake` an ordinary warning, because an earlier task may replace the file.
        return str(problem) if needed.may_appear else problem

    def _omission(self, path: str) -> str:
        """Return why the snapshot leaves out `path` or one of its parents, or "" if it does not."""
        parts = path.split("/")
        parents = ["/".join(parts[:count]) + "/" for count in range(1, len(parts))]
        return next((self._left_out[each] for each in (*parents, path) if each in self._left_out), "")

    def _suggestion(self, path: str) -> str:
        from difflib import get_close_matches

        directory, name = posixpath.split(path)
        known = list(self._files.names(directory))
        matches = [each for each in known if posixpath.basename(each) == name]
        if not matches:
            beside = [posixpath.basename(each) for each in known if posixpath.dirname(each) == directory]
            similar = get_close_matches(name, beside[:LISTED_COUNT], n=1, cutoff=0.75)
            matches = [posixpath.join(directory, each) for each in similar]
        return f"did you mean {printable(matches[0])}?" if matches else ""

    def script_problem(self, script: str) -> str:
        """Return what keeps a `run` script from running, or ""."""
        return self.content_problem(NeededFile("", "", "shell"), script.encode()) if _may_be_malformed(script) else ""

    def content_problem(self, needed: NeededFile, content: bytes) -> str:
        """Return what keeps a script from running, such as "has a syntax error in line 3: ...", or ""."""
        first_line = content.partition(b"\n")[0]
        has_broken_shebang = needed.role == "executable" and first_line.startswith(b"#!") and first_line.endswith(b"\r")
        if has_broken_shebang or (needed.role == "shell" and _COMMAND_WITH_CR.search(content)):
            return as_warning("has Windows line endings (CRLF)", "save it with LF line endings", has_broken_shebang)
        if needed.role == "python":
            is_parser_new_enough = OLDEST_PYTHON_MINOR <= needed.python_minor <= sys.version_info.minor
            if is_parser_new_enough and needed.path.endswith(".py"):
                return self._parse([sys.executable, "-I", "-S", "-W", "ignore", "-c", _PARSE_PYTHON], content)
            return ""
        is_shell_script = needed.role == "shell" or _SHELL_SHEBANG.match(first_line)
        has_recent_bash = sys.platform == "linux"  # The Bash of macOS is too old to parse today's scripts.
        if is_shell_script and has_recent_bash and not _CHANGES_PARSING.search(content):
            return self._parse([BASH, "--norc", "-n", "-O", "extglob"], content)
        return ""

    def _parse(self, parser: list[str], content: bytes) -> str:
        left_s = self._deadline - time.monotonic()
        if not content or len(content) > PARSED_BYTES or left_s <= 0:
            return ""
        environment = {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}
        try:
            result = subprocess.run(
                parser, input=content, capture_output=True, timeout=left_s, env=environment, cwd="/", check=False
            )
        except (OSError, subprocess.TimeoutExpired):
            return ""
        error = _SYNTAX_ERROR.search(result.stderr.decode(errors="replace"))
        if not error:
            return ""
        return CertainMistake(f"has a syntax error in line {error[1]}: {printable(error[2][:MESSAGE_CHARS])}", "")


def _may_be_malformed(script: str) -> bool:
    """Return whether a script is worth a parser's process. Most scripts are plain commands and balanced blocks."""
    parsed = ShellScript(script)
    if not parsed.is_flat:
        return True
    names = [command.words[0].text for command in parsed.commands if command.words]
    return any(sum(block.get(name, 0) for name in names) for block in (*_BLOCKS, _LOOPS))


def printable(text: str) -> str:
    """Return `text`, with escapes if it has control characters."""
    return text if text.isprintable() else repr(text)
