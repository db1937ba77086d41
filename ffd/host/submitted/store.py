"""Store the text of a run's code and settings at submission, and delete it with the last run that has it.

The files of one submission are a *set*, which is stored as *packs* that runs can share. `SourceStore.add` writes the
packs, `save` lists them in the run's entry, and `differing` finds the files that were edited since.

    <runs>/submitted/packs, written           see `texts`
    <state>/runs/submitted/runs/<workflow>    a run's `Entry`, which lists its sets

`<runs>` has the tasks' files, so containers and Slurm's nodes can read it. All methods block, but `load` and `save` use
only the state directory, since Slurm's shared file system may hang.
"""

import os
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from weakref import WeakSet

import msgspec

from ffd.host.atomic_file import replace_file
from ffd.host.file_changes.sources import COARSE_TICK_NS, TICK_NS
from ffd.host.file_changes.stalls import visit
from ffd.host.submitted.search import FILE_BYTES, Files, Signature, signature_of
from ffd.host.submitted.texts import MARKS, PACKS, StoredSet, encode_pack, pack_number

DIRECTORY_NAME = "submitted"
RUNS = "runs"
PACK_BYTES = 1 << 20  # the average size above which a set is split into twice as many packs
PACK_FILES_COUNT = 200  # the same for the number of files
REMEMBERED_COUNT = 256  # packs


class Submission(msgspec.Struct, eq=False, weakref=True):
    """The files of a submission, a retry or a restart, which were read from `read_at_ns` on."""

    read_at_ns: int
    packs: list[str] = []
    since_ms: int = 0  # when its command was accepted
    is_midway: bool = False  # whether the run was unfinished at that time


class Entry(msgspec.Struct):
    """The stored files of one run. Later versions must be able to read it.

    Attributes:
        accepted_at_ms: When the run was accepted. This reveals an ID that was reused after a crash or a restore.
        submissions: The oldest first.
        first_launch_at_ns: When the first task of the current round was launched, or 0. A lone task does not set it.
        copies: The hidden copies of scripts in the user's directory.
    """

    accepted_at_ms: int
    submissions: list[Submission] = []
    first_launch_at_ns: int = 0
    copies: list[str] = []


class SourceStore:
    def __init__(self, runs_dir: str, local_runs_dir: str) -> None:
        self._entries_dir = f"{local_runs_dir}/{DIRECTORY_NAME}/{RUNS}"
        self.path = f"{runs_dir}/{DIRECTORY_NAME}"
        self._lock = threading.Lock()  # keeps `delete` from removing a pack that is being reused
        self._in_memory: WeakSet[Submission] = WeakSet()  # including those whose run does not exist yet
        self._saved: WeakSet[Submission] = WeakSet()  # those of them that last only as long as their run's entry
        self._entries: dict[int, Entry] | None = None  # of all runs, from the first deletion on
        self._packs: dict[frozenset[tuple[str, Signature]], str] = {}  # pack names, by their files' signatures
        self._same: dict[str, Files] = {}  # by pack, the signatures of files known to have the pack's text

    def add(self, files: Files, read_at_ns: int) -> Submission:
        """Store the text of `files`. Read only the packs in which a file has changed since an earlier call."""
        for directory in (f"{visit(self.path)}/{PACKS}", f"{self.path}/{MARKS}", self._entries_dir):
            for each in reversed((Path(directory), *Path(directory).parents[:2])):
                each.mkdir(mode=0o700, parents=True, exist_ok=True)
        needed_count = max(sum([each[0] for each in files.values()]) // PACK_BYTES, len(files) // PACK_FILES_COUNT)
        groups: list[Files] = [{} for _ in range(1 << needed_count.bit_length())]
        for key, signature in files.items():
            groups[pack_number(key.rpartition("/")[2], len(groups))][key] = signature
        submission = Submission(read_at_ns)
        with self._lock:
            self._in_memory.add(submission)
        for group in groups:
            self._add_pack(submission, group)
        return submission

    def _add_pack(self, submission: Submission, files: Files) -> None:
        status = frozenset(files.items())
        if (name := self._packs.get(status)) and self._claim(submission, name):
            return
        texts = {}
        for key in sorted(files):
            with suppress(OSError):
                texts[key] = _read_source(key)
        content = encode_pack(texts)
        name = sha256(content).hexdigest()[:32]
        if not self._claim(submission, name, is_being_written=True):
            replace_file(visit(f"{self.path}/{PACKS}/{name}"), content, durable=True, mode=0o600)
        if len(self._packs) >= REMEMBERED_COUNT:
            self._packs.clear()
        settled = {key: each for key, each in files.items() if _is_settled(each, submission.read_at_ns)}
        self._known_same(name).update(settled)
        if len(settled) == len(texts) == len(files):
            self._packs[status] = name

    def _claim(self, submission: Submission, name: str, is_being_written: bool = False) -> bool:
        """Return whether a pack exists, and add it to the submission if so, or if the caller will write it."""
        visit(self.path)
        with self._lock:
            exists = os.path.exists(f"{self.path}/{PACKS}/{name}")
            if exists or is_being_written:
                submission.packs.append(name)
        return exists

    def _known_same(self, pack: str) -> Files:
        if pack not in self._same and len(self._same) >= REMEMBERED_COUNT:
            self._same.clear()
        return self._same.setdefault(pack, {})

    def differing(self, stored: StoredSet) -> list[str]:
        """Return the files of a set that the disk has in another version, or lacks."""
        now_ns = time.time_ns()
        known = [self._known_same(pack) for pack in stored.packs]
        found = []
        for key in stored.paths():
            same = known[pack_number(key.rpartition("/")[2], len(known))]
            signature = signature_of(key)
            if signature is None:
                found.append(key)
            elif signature != same.get(key):
                with suppress(FileNotFoundError):
                    if _read_source(key) != stored.text_of_key(key):
                        found.append(key)
                    elif _is_settled(signature, now_ns):
                        same[key] = signature
        return found

    def load(self, workflow: int) -> Entry | None:
        try:
            return msgspec.json.decode(Path(self._entries_dir, str(workflow)).read_bytes(), type=Entry)
        except FileNotFoundError, msgspec.DecodeError:
            return None

    def save(self, workflow: int, entry: Entry) -> None:
        replace_file(f"{self._entries_dir}/{workflow}", msgspec.json.encode(entry), durable=True, mode=0o600)
        if self._entries is not None:
            self._entries[workflow] = entry
        self._saved.update(entry.submissions)

    def delete(self, workflows: Iterable[int]) -> None:
        """Delete the entries of runs, and the packs and write marks (see `texts`) that no other run needs."""
        if not os.path.isdir(self._entries_dir) or not os.path.isdir(f"{self.path}/{PACKS}"):
            return
        entries = self._all_entries()
        for workflow in workflows:
            if entry := entries.pop(workflow, None):
                delete_copies(entry)
            Path(self._entries_dir, str(workflow)).unlink(missing_ok=True)
        with self._lock:
            unsaved = [each for each in self._in_memory if each not in self._saved]
            needed = [*unsaved, *(each for entry in list(entries.values()) for each in entry.submissions)]
            packs = {name for each in needed for name in each.packs}
            for name in set(os.listdir(f"{self.path}/{PACKS}")) - packs:
                if not name.startswith(".") or not unsaved:  # A hidden file may be an unfinished pack.
                    Path(self.path, PACKS, name).unlink(missing_ok=True)
            oldest_ns = min([each.read_at_ns - COARSE_TICK_NS for each in needed], default=time.time_ns())
        for mark in Path(self.path, MARKS).iterdir():
            if mark.stat().st_mtime_ns < oldest_ns:
                mark.unlink()

    def _all_entries(self) -> dict[int, Entry]:
        if self._entries is None:
            self._entries = {}  # From now on, `save` adds to it.
            try:
                for workflow in map(int, filter(str.isdecimal, os.listdir(self._entries_dir))):
                    if entry := self.load(workflow):
                        self._entries.setdefault(workflow, entry)
            except OSError:
                self._entries = None
                raise
        return self._entries


def delete_copies(entry: Entry) -> None:
    for path in entry.copies:
        with suppress(OSError):
            os.unlink(path)


def _read_source(path: str) -> bytes:
    with open(visit(path), "rb", buffering=0) as file:
        return file.read(min(os.fstat(file.fileno()).st_size, FILE_BYTES))


def _is_settled(signature: Signature, now_ns: int) -> bool:
    """Return whether a file is old enough that another change would give it another status."""
    changed_ns = signature[3]  # the change time
    return changed_ns + (TICK_NS if changed_ns % 1_000_000_000 else COARSE_TICK_NS) < now_ns
