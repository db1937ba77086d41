"""Warn when a code snapshot has files that its user probably meant to leave out, or lacks ones that git would fetch."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence

from ffd.sdk._code.tree import LISTED_COUNT, Pattern, Tree, repository_of

LFS_START = "version https://git-lfs.github.com/spec/"
LFS_SIZES = range(120, 400)  # the sizes of a pointer file, in bytes
READ_BYTES = 1 << 20  # of a .gitignore or .gitmodules file


def checkout_warnings(tree: Tree) -> Iterator[str]:
    if ignored := _listed_in_gitignore(tree):
        yield (
            f"the code snapshot has files that .gitignore lists: {_some(ignored)}; git does not manage this directory, "
            "so add them to `code.exclude`, or to `code.include` if tasks need them"
        )
    if submodules := _empty_submodules(tree):
        yield f"submodules are not checked out: {_some(submodules)}; run `git submodule update --init --recursive`"
    small = [path for path, size in tree.files.items() if size in LFS_SIZES]
    if pointers := [path for path in small if _read(os.path.join(tree.root, path), len(LFS_START)) == LFS_START]:
        yield f"the code snapshot has Git LFS pointers in place of files: {_some(pointers)}; run `git lfs pull`"


def _listed_in_gitignore(tree: Tree) -> list[str]:
    """Return the files that git would have ignored in a repository, other than those in `code.include`."""
    if tree.is_managed_by_git:
        return []
    rules: list[tuple[str, Pattern, bool]] = []  # the directory, the pattern, and whether a match is ignored
    for path in sorted((path for path in tree.files if os.path.basename(path) == ".gitignore"), key=len):
        for line in map(str.rstrip, _read(os.path.join(tree.root, path)).splitlines()):
            if line.strip("!/") and not line.startswith("#"):
                rules.append((path.removesuffix(".gitignore"), Pattern(line.removeprefix("!")), line[0] != "!"))
    rules.reverse()  # the last match decides
    known: dict[str, bool] = {"": False}

    def is_ignored(path: str, is_directory: bool) -> bool:
        if path not in known:
            matches = (
                ignores
                for directory, pattern, ignores in rules
                if path.startswith(directory) and pattern.matches(path[len(directory) :], is_directory)
            )
            known[path] = is_ignored(path.rpartition("/")[0], True) or next(matches, False)
        return known[path]

    return [path for path in tree.files if rules and is_ignored(path, False) and not tree.is_included(path)]


def _empty_submodules(tree: Tree) -> list[str]:
    lists = {os.path.join(tree.root, path) for path in tree.files if os.path.basename(path) == ".gitmodules"}
    lists.add(os.path.join(repository_of(tree.root) or tree.root, ".gitmodules"))
    paths = {
        os.path.relpath(os.path.join(os.path.dirname(file), path), tree.root)
        for file in lists
        for path in re.findall(r'^\s*path\s*=\s*"?([^"\n]*[^"\s])', _read(file), re.MULTILINE)
    }
    return [path for path in paths if (reason := tree.omissions.get(f"{path}/")) and reason.kind == "empty"]


def _read(path: str, size: int = READ_BYTES) -> str:
    """Return the start of a regular file, or "" if it cannot be read."""
    if not os.path.isfile(path):
        return ""
    try:
        with open(path, "rb") as file:
            return file.read(size).decode("utf-8-sig", errors="replace")
    except OSError:
        return ""


def _some(paths: Sequence[str]) -> str:
    more = f" and {len(paths) - LISTED_COUNT} more" if len(paths) > LISTED_COUNT else ""
    return ", ".join(sorted(paths)[:LISTED_COUNT]) + more
