"""Follow the undeclared files that a cached task writes, through all its runs. The I/O is blocking.

**Overwritten outputs.** A result's `Note` has the versions that it wrote, and the item's record has the latest ones:

    run 1, n=1000     writes rows.txt     note 1: v1     record: v1
    run 2, n=10       writes rows.txt     note 2: v2     record: v2, even if the task fails
    run 3, n=1000     finds note 1        The record and the disk differ from v1, so rows.txt is overwritten.

A change by a person or by a later task does not reach the record, so it causes no rerun.

**Data beside outputs.** `python stats.py data` writes data/stats.json, so the directory has no version as a whole. With
`rerun_on_change`, the note has a version of each file in it that the workflow was never seen to write.

If such data changes while a task runs, either the task or a person changed it. That counts as an edit. After it has
happened in two runs, the file is left out with a warning, because the task would otherwise never hit.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from functools import cache

import msgspec

from ffd._daemon.checks.write_records import SeenFile, WriteRecords
from ffd._host import read_recorder as recorder
from ffd._host.file_changes.named_paths import Command, Search, Writes
from ffd._host.file_changes.sources import Disk, Verdict, compare, has_only_grown, tree_root
from ffd._host.file_changes.versions import FileVersion, decode_version, encode_version
from ffd._portable.command_words import join_path
from ffd._portable.program_files import has_name
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.reports import _ChangedReads

WRITTEN_COUNT = 100  # in one note
DATA_COUNT = 400  # in one note
UNCLEAR_RUNS_COUNT = 2


class Note(msgspec.Struct, omit_defaults=True):
    """What a cached result stores under `WRITES_NOTE`. Earlier releases take it for an absent, optional directory."""

    written: dict[str, str] = {}  # versions by path
    data: dict[str, dict[str, str]] = {}  # the same for the data in each written directory
    output_dirs: list[str] = []  # those that the command names as outputs, in which files may come and go
    started_ns: int = 0

    def encode(self) -> str:
        return recorder.OPTIONAL + msgspec.json.encode(self).decode()

    @staticmethod
    def decode(text: str) -> Note:
        try:
            return msgspec.json.decode(text.removeprefix(recorder.OPTIONAL), type=Note)
        except msgspec.DecodeError:
            return Note()


class WrittenFiles:
    """One look at the files of one task in a run."""

    def __init__(self, records: WriteRecords, live: LiveWorkflow, task: str) -> None:
        self._records = records
        self._row = live.row
        self._tasks = live.tasks
        self._task = task
        self._disk = Disk(live.row.base_dir or "/")
        self._directory_record = cache(lambda directory: records.load(self._directory_key(directory)))

    def _item_key(self, item: int) -> tuple[object, ...]:
        return self._row.project, self._row.base_dir, self._task, item

    def _directory_key(self, directory: str) -> tuple[object, ...]:
        return self._row.project, join_path(self._disk.root, tree_root(directory))

    def _is_output(self, file: SeenFile) -> bool:
        workflow, task = file.writer
        return workflow == self._row.name and task in self._tasks

    # ---------------------------------------------------------------------------------------------------- at an exit

    def note_outputs(
        self, note: Note, item: int, search: Search, command: Command, logged: Mapping[str, bool]
    ) -> Writes:
        """Add the files that an item wrote to its record and to `note`."""
        earlier = self._records.load(self._item_key(item))  # It also has what a gang's other replicas logged.
        writes = search.writes(command, {**dict.fromkeys(list(earlier)[-WRITTEN_COUNT:], False), **logged})
        below = [path for times in writes.directories.values() for path in times if times[path] >= command.started_ns]
        versions = self._versions(list(dict.fromkeys(writes.named + below))[:WRITTEN_COUNT])
        files = {}
        for path, version in versions.items():
            is_appended = path in writes.appended and path in earlier and self._has_grown(path, earlier[path])
            files[path] = SeenFile(version, is_appended)
        with self._records.edit(self._item_key(item)) as seen:
            seen.update(files)
        note.written.update(versions)
        return writes

    def _has_grown(self, path: str, file: SeenFile) -> bool:
        version = decode_version(path, file.version)
        if not isinstance(version, FileVersion) or compare(self._disk, path, version) == "same":
            return file.is_appended
        return has_only_grown(self._disk, path, version)

    def note_changes(
        self, directory: str, times: Mapping[str, int], command: Command, logged: Container[str], text: str | None
    ) -> None:
        """Decide which of the files that changed in a directory are outputs of a command.

        Pass the `text` of the command and its scripts if the directory holds another task's data. A new file of the
        same type as that data is then an output only if the text names it.
        """
        since_ns = command.started_ns
        if command.run_started_ns and has_name(command.other_commands, directory):
            since_ns = command.run_started_ns  # Earlier tasks write there too.
        with self._records.edit(self._directory_key(directory)) as seen:
            data_types = _suffixes(path for path, file in seen.items() if file.is_data)
            for path in (path for path, time in times.items() if time >= since_ns):
                file = seen.setdefault(path, SeenFile())
                may_be_data = file.is_data
                if text is not None and _suffixes([path]) <= data_types and not has_name(text, os.path.basename(path)):
                    may_be_data = True
                if may_be_data and self._row.id not in file.changed_in:
                    file.changed_in = [*file.changed_in, self._row.id][-UNCLEAR_RUNS_COUNT:]
                if path in logged or not may_be_data:
                    file.writer = (self._row.name, self._task)

    def note_data(self, note: Note, directory: str, times: Mapping[str, int], command: Command) -> list[str]:
        """Add the data in a written directory to `note`. Return the files that may be data, but are left out."""
        is_output_dir = directory in command.outputs
        room_count = DATA_COUNT - sum(map(len, note.data.values()))
        data: list[str] = []
        left_out = []
        with self._records.edit(self._directory_key(directory)) as seen:
            for path, time in times.items():
                file = seen.get(path, SeenFile())
                if self._is_output(file):
                    continue
                is_unclear = len(file.changed_in) >= UNCLEAR_RUNS_COUNT or (is_output_dir and any(file.writer))
                if is_unclear or time >= command.started_ns or len(data) >= room_count:
                    left_out.append(path)
                else:
                    seen.setdefault(path, file).is_data = True
                    data.append(path)
        note.data[directory] = self._versions(data)
        note.started_ns = command.started_ns
        if is_output_dir:
            note.output_dirs.append(directory)
        return left_out

    def _versions(self, paths: list[str]) -> dict[str, str]:
        versions = {}
        left_bytes = recorder.HASHED_TOTAL_BYTES
        for path in paths:
            limit = recorder.HASHED_FILE_BYTES if left_bytes > 0 else recorder.SMALL_FILE_BYTES
            with suppress(OSError):
                if version := self._disk.file(path, limit):
                    versions[path] = encode_version(version)
                    left_bytes -= version.size if version.is_hashed else 0
        return versions

    # -------------------------------------------------------------------------------------------------- before a hit

    def changes(self, notes: Mapping[int, Note]) -> dict[int, _ChangedReads]:
        """Compare the notes of cached results, by item, with the present files."""
        search = Search(self._disk)
        verdict_of = cache(self._compare)
        found = {}
        for item, note in notes.items():
            seen = self._records.load(self._item_key(item))
            rewritten = {
                path: verdict_of(path, version)
                for path, version in note.written.items()
                if path in seen and seen[path].version != version and not seen[path].is_appended
            }
            data: dict[str, Verdict | None] = {}
            for directory in note.data:
                try:
                    data |= self._compare_data(note, directory, search, verdict_of)
                except (FileNotFoundError, NotADirectoryError):
                    continue  # It may have held only old outputs.
                except OSError:
                    data[directory] = None
            found[item] = _ChangedReads(
                changed=tuple(path for path in data if data[path] in ("changed", "gone")),
                unchecked=tuple(path for path, verdict in (data | rewritten).items() if verdict is None),
                gone=tuple(path for path in data if data[path] == "gone"),
                overwritten=tuple(path for path in rewritten if rewritten[path] == "changed"),
            )
        return found

    def _compare_data(
        self, note: Note, directory: str, search: Search, verdict_of: Callable[[str, str], Verdict | None]
    ) -> dict[str, Verdict | None]:
        """Compare the data in a written directory. A new file counts if it has the type of some recorded data."""
        seen = self._directory_record(directory)
        outputs = {path for path, file in seen.items() if self._is_output(file)}
        verdicts = {path: verdict_of(path, text) for path, text in note.data[directory].items() if path not in outputs}
        if directory in note.output_dirs or not verdicts:
            return {path: verdict for path, verdict in verdicts.items() if verdict != "gone"}
        data_types = _suffixes(verdicts)
        for path, time in search.file_times(directory).items():
            is_unclear = path in seen and len(seen[path].changed_in) >= UNCLEAR_RUNS_COUNT
            if time >= note.started_ns and path not in outputs and not is_unclear and _suffixes([path]) <= data_types:
                verdicts.setdefault(path, "changed")
        return verdicts

    def _compare(self, path: str, text: str) -> Verdict | None:
        with suppress(OSError, ValueError):
            if version := decode_version(path, text):
                return compare(self._disk, path, version)
        return None


def _suffixes(paths: Iterable[str]) -> set[str]:
    return {os.path.splitext(path)[1] for path in paths}
