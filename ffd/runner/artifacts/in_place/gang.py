"""Let rank 0 wait for a gang's other replicas, and merge their private copies of an artifact into its own.

    GANG_DIR/1.started, 1.done       rank 1's marks
    GANG_DIR.copies/1/NAME           hard links to the files that rank 1 wrote in its copy of the artifact NAME
    GANG_DIR.copies/1/NAME.origin    the path of that copy

Rank 0 gets every file that it lacks, such as a model's shards, from the lowest rank that wrote it. If a rank wrote
a different file with the same name, the result gets a doubt. That file stays in the rank's directory.
"""

from __future__ import annotations

import filecmp
import os
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import suppress

from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.notices import notice
from ffd.portable.report_lines import TaskWarning
from ffd.runner.artifacts.in_place.replica import ArtifactFault, Progress, Replica, is_artifact
from ffd.runner.file_trees import merge, signatures

POLL_S = 0.05
UNSEEN_RANK_S = 300  # Rank 0 then gives up on a replica without marks, because nodes may not share the directory.


def join_gang(replica: Replica, paths: dict[str, str]) -> Gang | None:
    """Mark the replica's start. Return None if it is alone, or cannot write to the gang's directory."""
    directory = replica.plan["gang_dir"]
    if replica.plan["ranks"] > 1 and directory:
        with suppress(OSError):
            os.makedirs(directory, exist_ok=True)
            open(f"{directory}/{replica.rank}.started", "wb").close()
            return Gang(replica, paths)
    return None


class Gang:
    def __init__(self, replica: Replica, paths: dict[str, str]) -> None:
        self._replica = replica
        self._paths = paths
        self._marks = replica.plan["gang_dir"]
        self._offers = f"{self._marks}.copies"
        self._initial: dict[str, tuple[int, ...]] = {}  # such as the files of the code snapshot
        for path in filter(self._is_private, paths.values()):
            self._initial |= signatures(os.path.realpath(path))

    def offer_copies(self) -> None:
        """Offer what this replica's program wrote in its private directory, and mark the replica as done."""
        for name, path in self._paths.items():
            try:
                if self._is_private(path):
                    self._offer(path, f"{self._offers}/{self._replica.rank}/{name}")
            except OSError as error:
                notice(f"cannot pass {path} on to rank 0: {error}")
                raise ArtifactFault(name, "unsummed", path) from None
        with suppress(FileNotFoundError):  # Rank 0 has given up on this replica.
            open(f"{self._marks}/{self._replica.rank}.done", "wb").close()

    def merge_copies(self) -> None:
        """Wait until the other replicas have finished, and move their offers into this replica's artifacts."""
        ranks = range(1, self._replica.plan["ranks"])
        deadline_s = time.monotonic() + UNSEEN_RANK_S
        for rank in ranks:
            while not os.path.exists(f"{self._marks}/{rank}.done"):
                if time.monotonic() > deadline_s and not os.path.exists(f"{self._marks}/{rank}.started"):
                    break
                time.sleep(POLL_S)
        for name, path in self._paths.items():
            try:
                with Progress(name, self._replica.plan["idle_s"]):
                    conflicts = [(rank, file) for rank in ranks for file in self._merge(name, path, rank)]
            except OSError as error:
                notice(f"cannot merge the replicas' copies of {path}: {error}")
                raise ArtifactFault(name, "unsummed", path) from None
            for rank, file in conflicts:
                notice(f"artifact {name} lacks the different file of rank {rank}: {file}")
            for rank, file in conflicts[:1]:
                self._replica.report([TaskWarning(name, "unmerged", file.partition("\n")[0], str(rank))])
        for directory in (self._marks, self._offers):
            shutil.rmtree(directory, ignore_errors=True)

    def _is_private(self, path: str) -> bool:
        root = self._replica.plan["private_root"]
        directory = path if os.path.isdir(path) else os.path.dirname(path)
        return bool(root) and is_artifact(path) and is_inside(os.path.realpath(directory), os.path.realpath(root))

    def _offer(self, path: str, offer: str) -> None:
        os.makedirs(os.path.dirname(offer), exist_ok=True)
        with open(f"{offer}.origin", "wb") as origin:
            origin.write(os.fsencode(path))
        root = os.path.realpath(path)
        files = signatures(root)
        for directory, subdirectories, names in os.walk(root):
            if not subdirectories and not names:
                os.makedirs(offer + directory.removeprefix(root))
        for file in (file for file, signature in files.items() if self._initial.get(file) != signature):
            link = offer + file.removeprefix(root)
            os.makedirs(os.path.dirname(link), exist_ok=True)
            try:
                os.link(file, link, follow_symlinks=False)
            except OSError:
                shutil.copy2(file, link, follow_symlinks=False)
        for directory, _, _ in os.walk(offer):  # Rank 0 must be able to move the files out.
            os.chmod(directory, os.stat(root + directory.removeprefix(offer)).st_mode | stat.S_IRWXU)

    def _merge(self, name: str, path: str, rank: int) -> list[str]:
        """Move in one rank's offer, and return that rank's paths of the files that conflict."""
        offer = f"{self._offers}/{rank}/{name}"
        if not os.path.lexists(offer):
            return []
        with open(f"{offer}.origin", "rb") as file:
            origin = os.fsdecode(file.read()).rstrip("\n")
        return [origin + source.removeprefix(offer) for source in _move_missing(offer, path)]


def _move_missing(offer: str, path: str) -> Iterator[str]:
    """Move in what `path` lacks, also through its links to directories, and yield the offered files that conflict."""
    for source, target in merge(offer, os.path.realpath(path), shutil.move):
        if os.path.isdir(target) and os.path.isdir(source) and not os.path.islink(source):
            yield from _move_missing(source, target)
        elif not _is_same(source, target):
            yield source


def _is_same(first: str, second: str) -> bool:
    if os.path.islink(first) and os.path.islink(second):
        return os.readlink(first) == os.readlink(second)
    return os.path.isfile(first) and os.path.isfile(second) and filecmp.cmp(first, second, shallow=False)
