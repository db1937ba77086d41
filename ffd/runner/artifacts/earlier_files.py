"""Move aside the files that a task created in a directory artifact in an earlier run with other work.

    run 1    `open` lists what is there already, such as .gitkeep. The program writes four shards.
             `close` records them as created.
    run 2    has other work, so `open` moves the shards to ../.ffd/earlier. The program writes two.

Nothing is deleted, and a file stays unless the task created it and nobody has changed it since. If the task changes a
file that it did not create, that file may describe the others, so none is recorded. If the program then writes
nothing, it presumably keeps its state elsewhere, and the files are put back.

Work also differs if a file that the task used has another version. A file that changes while the task runs may be its
output, so its version is not recorded.

A *mention* is a path in the directory that the command names, after a tag for its context. `--out s/a` is an output
if the path was missing when the task first had that mention. Any other existing path is an input, and nothing moves.

The first replica or item of a run to arrive opens the directory, and the others wait for it. They keep these records:

    record      first line                          other lines
    .open       OPENING ASIDE_DIRECTORY TAG...      the entries that the task did not create
    .created    WORK OPENING RUN TAG...             the entries that it created
    .given      -                                   the versions of the used files when the task started
    .used       -                                   those that were the same when it ended
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.checksums import delete_record, read_record, write_record
from ffd.portable.notices import notice
from ffd.portable.report_lines import UNKNOWN
from ffd.runner.file_trees import merge, stat_time

if TYPE_CHECKING:
    from ffd.runner.artifacts.in_place.plan import Directory

LOCK_WAIT_S, POLL_S = 60, 0.05  # After a minute, the lock's holder has presumably been killed.
DIRECTORY = " d"  # follows the inode in a directory's status
Entries = dict[str, str]  # a path such as "./out/a", relative to the artifact's parent -> its status


class EarlierFiles:
    """The directory artifact at `path`, whose records are in the directory `records`."""

    def __init__(self, records: str, path: str, plan: Directory, env: dict[str, str]) -> None:
        self._records = records
        self._prefix = f"{records}/{plan['key']}"
        self._path = path
        self._real = os.path.realpath(path)
        self._parent, self._name = os.path.split(self._real)
        self._earlier = os.path.join(self._parent, ".ffd/earlier")
        self._plan = plan
        self._env = env

    def open(self) -> None:
        """Move aside the earlier run's files if its work differs, and record what stays."""
        if self._is_usable() and not self._opened():
            with suppress(OSError), self._locked():
                if not self._opened():
                    self._open()

    def close(self) -> bool:
        """Record what the task has created. Return whether the earlier files were put back instead."""
        if self._is_usable() and self._opened() == os.path.realpath(self._path) == self._real:
            with suppress(OSError), self._locked():
                return self._close()
        return False

    def _open(self) -> None:
        plan = self._plan
        now = self._list_entries()
        head, lines = self._read(".created")
        work, opening, run, *output_tags = head or ("", "", "")
        created = _parse_entries(lines)
        is_other_run = opening.rpartition(".")[0] != plan["opening"].rpartition(".")[0]
        is_other_work = work != plan["work"] or self._has_other_versions()
        has_input = self._outputs(output_tags) != plan["mentions"]
        if plan["versions"]:
            self._write(".given", [UNKNOWN], self._versions())
        aside = UNKNOWN
        if plan["mode"] != "keep" and is_other_run and is_other_work and not has_input:
            with suppress(OSError):
                aside = self._move_aside(_whole_trees(created, now), run)
        output_tags = [mention.partition("/")[0] for mention in self._outputs(output_tags)]
        others = {name: status for name, status in now.items() if created.get(name) != status}
        self._write(".open", [plan["opening"], aside, *output_tags], _entry_lines(others))

    def _close(self) -> bool:
        plan = self._plan
        head, lines = self._read(".open")
        if not head:  # Another replica has put the files back.
            return False
        _, aside, *output_tags = head
        others = _parse_entries(lines)
        now = self._list_entries()
        changed = [name for name, status in now.items() if others.get(name) != status]
        written = [name for name in changed if not now[name].endswith(DIRECTORY)]
        if aside != UNKNOWN and plan["mode"] == "alone" and not written:
            self._put_back(f"{self._earlier}/{aside}", changed)
            delete_record(f"{self._prefix}.open")
            return True
        if any(name in others for name in written):
            delete_record(f"{self._prefix}.created")
            return False
        given = set(self._read(".given")[1])
        self._write(".used", [UNKNOWN], [line for line in self._versions() if line in given])
        created = {name: status for name, status in now.items() if name not in others}
        self._write(
            ".created", [plan["work"], plan["opening"], self._env["FFD_RUN"], *output_tags], _entry_lines(created)
        )
        return False

    def _is_usable(self) -> bool:
        """Return whether the directory is apart from ffd's records, the checkpoints and the working directory."""
        needed = [self._records, "."]
        if checkpoints := self._env.get("FFD_CHECKPOINT_DIR"):
            needed.append(checkpoints)
            if os.path.isdir(checkpoints) and is_inside(self._real, os.path.realpath(checkpoints)):
                return False
        with suppress(OSError):  # The program may have deleted its working directory.
            return not any(is_inside(os.path.realpath(each), self._real) for each in needed)
        return False

    def _opened(self) -> str | None:
        """Return the real path that this run's first replica or item has opened, or None if none has."""
        head, path, _ = read_record(f"{self._prefix}.open") or ("", "", [])
        return path if head.partition(" ")[0] == self._plan["opening"] else None

    def _outputs(self, output_tags: list[str]) -> list[str]:
        """Return the mentions that are known to be outputs, or whose paths are missing."""
        mentions = (mention.partition("/") for mention in self._plan["mentions"])
        return [
            f"{tag}/{path}"
            for tag, _, path in mentions
            if tag in output_tags or not os.path.exists(f"{self._real}/{path}")
        ]

    def _versions(self) -> list[str]:
        """Return the plan's lines `TAG DIGEST [PATH]` with the file's status in place of each path."""
        lines = []
        for line in filter(None, self._plan["versions"].split("\n")):
            tag, digest, path = f"{line} ".split(" ", 2)
            with suppress(OSError):
                lines.append(f"{tag} {digest} {_status(os.stat(path[:-1])) if path.strip() else ''}")
        return lines

    def _has_other_versions(self) -> bool:
        used = dict(line.split(" ")[:2] for line in self._read(".used")[1] if " " in line)
        current = (line.split(" ")[:2] for line in filter(None, self._plan["versions"].split("\n")))
        return any(used.get(tag, digest) != digest for tag, digest in current)

    def _list_entries(self) -> Entries:
        if not os.path.isdir(self._real):
            return {}
        entries = {f"./{self._name}": _status(os.stat(self._real))}
        for directory, subdirectories, files in os.walk(self._real):
            for name in (*subdirectories, *files):
                with suppress(OSError):  # Another item may be deleting it.
                    relative = f"./{self._name}{directory.removeprefix(self._real)}/{name}"
                    entries[relative] = _status(os.lstat(f"{directory}/{name}"))
        return entries

    def _move_aside(self, trees: list[str], run: str) -> str:
        """Move the trees to a new directory, and return its name, or UNKNOWN if there is none."""
        if not trees:
            return UNKNOWN
        from tempfile import mkdtemp

        os.makedirs(self._earlier, exist_ok=True)
        if os.stat(self._earlier).st_dev != os.stat(self._real).st_dev:
            return UNKNOWN
        with suppress(OSError), open(f"{self._earlier}/.gitignore", "x") as file:
            file.write("*\n")
        aside = mkdtemp(prefix=f"{run}-", dir=self._earlier)
        notice(f"moved the files that {run} wrote in {self._path} to {aside}; delete them when you no longer need them")
        for tree in trees:
            with suppress(OSError):
                list(merge(f"{self._parent}/{tree}", os.path.normpath(f"{aside}/{tree}")))
        return os.path.basename(aside)

    def _put_back(self, aside: str, new_directories: list[str]) -> None:
        for name in sorted(new_directories, reverse=True):
            with suppress(OSError):
                os.rmdir(f"{self._parent}/{name}")
        list(merge(f"{aside}/{self._name}", self._real))
        for directory, _, _ in os.walk(aside, topdown=False):
            with suppress(OSError):
                os.rmdir(directory)
        notice(f"the task wrote nothing in {self._real}, so the earlier files were put back")

    def _read(self, suffix: str) -> tuple[list[str], list[str]]:
        """Return the words of a record's first line, and its other lines."""
        head, _, lines = read_record(self._prefix + suffix) or ("", "", [])
        return head.split(), lines

    def _write(self, suffix: str, head: list[str], lines: list[str]) -> None:
        write_record(self._prefix + suffix, " ".join(head), self._real, lines)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Hold the directory's lock. `mkdir` is atomic on every shared file system."""
        lock = f"{self._prefix}.lock"
        os.makedirs(self._records, exist_ok=True)
        deadline_s = time.monotonic() + LOCK_WAIT_S
        while time.monotonic() < deadline_s:
            with suppress(FileExistsError):
                os.mkdir(lock)
                break
            time.sleep(POLL_S)
        try:
            yield
        finally:
            with suppress(OSError):
                os.rmdir(lock)


def _status(status: os.stat_result) -> str:
    if stat.S_ISDIR(status.st_mode):
        return f"{status.st_ino}{DIRECTORY}"
    return f"{status.st_ino} {status.st_size} {stat_time(status.st_mtime_ns)}"


def _entry_lines(entries: Entries) -> list[str]:
    """Return the lines `STATUS|PATH`. A NUL, which no path contains, stands for a line break."""
    return [f"{status}|{name}".replace("\n", "\0") for name, status in entries.items()]


def _parse_entries(lines: list[str]) -> Entries:
    fields = (line.replace("\0", "\n").partition("|") for line in lines)
    return {name: status for status, _, name in fields}


def _whole_trees(created: Entries, now: Entries) -> list[str]:
    """Return the outermost paths below which all entries are as the task created them."""
    blocked = {"."}
    for name in (name for name, status in now.items() if created.get(name) != status):
        while name not in blocked:
            blocked.add(name)
            name = os.path.dirname(name)
    return sorted(name for name in now if name not in blocked and os.path.dirname(name) in blocked)
