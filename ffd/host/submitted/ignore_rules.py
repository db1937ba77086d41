"""Apply .gitignore files while `search` looks for a project's code and settings.

Git's own listing would walk all data that is not ignored, so git is asked only for the tracked files.
"""

import os
import re
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from ffd.host.file_changes.stalls import visit

FILE_NAME = ".gitignore"
FILE_BYTES = 64 << 10  # The rest of a .gitignore is not read.
WILDCARDS_COUNT = 4  # A pattern with more is skipped, because matching it could take very long.
GIT_TIMEOUT_S = 5.0
REMEMBERED_COUNT = 64

_TOKEN = re.compile(r"(?:^|(?<=/))\*\*(?:/|$)|\*+|\?|\[!?[\w.-]+\]|\\.|.")
_WILDCARDS = {"**/": "(?:.*/)?", "**": ".+", "?": "[^/]"}


class _Rule(NamedTuple):
    regex: re.Pattern[str]  # A directory's path is matched with a final slash.
    is_anchored: bool  # It matches the path from the .gitignore, and not the base name.
    is_negated: bool


class IgnoreFile:
    """The rules of the .gitignore in `directory`."""

    def __init__(self, directory: str, text: str) -> None:
        self._start = len(directory.rstrip("/")) + 1
        self._rules = [rule for line in text.splitlines() if (rule := _parse(line))]
        self._any_name = _union(rule for rule in self._rules if not rule.is_anchored)
        self._any_path = _union(rule for rule in self._rules if rule.is_anchored)

    def verdict(self, path: str, name: str) -> bool | None:
        """Return whether the last matching rule ignores a path, or None if none matches. A directory ends in `/`."""
        relative = path[self._start :]
        if self._any_name.fullmatch(name) or self._any_path.fullmatch(relative):
            for rule in reversed(self._rules):
                if rule.regex.fullmatch(relative if rule.is_anchored else name):
                    return not rule.is_negated
        return None


def _union(rules: Iterable[_Rule]) -> re.Pattern[str]:
    return re.compile("|".join(rule.regex.pattern for rule in rules))


def _parse(line: str) -> _Rule | None:
    pattern = line.rstrip().removeprefix("!")
    if not pattern.strip("/") or line.startswith("#") or pattern.count("*") > WILDCARDS_COUNT:
        return None
    ending = "/" if pattern.endswith("/") else "/?"
    pattern = pattern.rstrip("/")
    tokens = _TOKEN.findall(pattern.lstrip("/"))
    try:  # `data/*` must not match `data/` itself, so the match cannot end with a slash before `ending`.
        regex = re.compile("".join(map(_translate, tokens)) + "(?<!/)" + ending)
    except re.error:  # A range such as [z-a] matches nothing.
        return None
    return _Rule(regex, is_anchored="/" in pattern, is_negated=line.startswith("!"))


def _translate(token: str) -> str:
    if token in _WILDCARDS:
        return _WILDCARDS[token]
    if token.startswith("*"):
        return "[^/]*"
    if token.startswith("[") and len(token) > 1:
        return token.replace("[!", "[^/")
    return re.escape(token[-1])


_compiled = lru_cache(REMEMBERED_COUNT)(IgnoreFile)
EVERYTHING = (IgnoreFile("/", "*"),)  # the rules inside an ignored directory that has tracked files


def read_rules(directory: str) -> tuple[IgnoreFile, ...]:
    """Return the rules of a directory's own .gitignore, if it has one."""
    path = os.path.join(directory, FILE_NAME)
    with suppress(OSError):
        if os.path.isfile(visit(path)):
            with open(path, encoding="utf-8-sig", errors="surrogateescape") as file:
                return (_compiled(directory, file.read(FILE_BYTES)),)
    return ()


def is_ignored(files: tuple[IgnoreFile, ...], path: str, name: str) -> bool:
    """Return whether a path is ignored. `files` has the innermost rules first."""
    for file in files:
        if (verdict := file.verdict(path, name)) is not None:
            return verdict
    return False


class Repository:
    """What git knows about the directory `root`.

    Attributes:
        tracked: The tracked files below `root` and their directories, with a final slash. No rule applies to them.
        outer_rules: The rules of the directories above `root`, unless the repository tracks nothing in `root`.
    """

    def __init__(self, root: str) -> None:
        self.tracked: frozenset[str] = frozenset()
        self.outer_rules: tuple[IgnoreFile, ...] = ()
        outer = []
        directory = root
        while not os.path.lexists(f"{directory}/.git"):
            if directory == "/":
                return
            directory = os.path.dirname(directory)
            outer.append(directory)
        with suppress(OSError, subprocess.SubprocessError):
            index = f"{directory}/.git/index"
            if os.path.exists(index):
                self.tracked = _remembered_tracked(root, os.stat(index).st_ctime_ns)
            else:  # A worktree has its index elsewhere.
                self.tracked = _tracked(root, 0)
        if self.tracked:
            self.outer_rules = tuple(rules for directory in outer for rules in read_rules(directory))


def _tracked(root: str, index_changed_ns: int) -> frozenset[str]:
    command = ("git", "-c", "core.fsmonitor=false", "ls-files", "-z", "--cached")
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    listed = subprocess.run(
        command, cwd=root, env=env, stdin=subprocess.DEVNULL, capture_output=True, timeout=GIT_TIMEOUT_S, check=False
    )
    paths = set()
    for name in os.fsdecode(listed.stdout).split("\0")[:-1]:
        while name and (path := f"{root}/{name}") not in paths:
            paths.add(path)
            name = name[: name.rstrip("/").rfind("/") + 1]
    return frozenset(paths)


_remembered_tracked = lru_cache(8)(_tracked)
