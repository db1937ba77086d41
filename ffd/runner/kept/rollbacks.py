"""Notice that someone has rolled training back by deleting checkpoints between two attempts.

    on disk when the attempt ended   on disk when the next one starts   rolled back
    c-10 c-20 c-30                   c-10                               c-20 c-30
    c-10 c-20 c-30                   c-20 c-30                          none: c-10 is older than those that remain
    c-40 c-50                        a restored copy of c-10            c-20 c-30 c-40 c-50

What the program deletes while it runs is never a rollback.
"""

from __future__ import annotations

import os

from ffd.runner.kept.links import CheckpointLinks, Record
from ffd.runner.kept.notes import Note


class RollbackFinder:
    """Remembers which checkpoints the program has. Create it before the attempt's first scan.

    Attributes:
        rolled_back: The IDs of the checkpoints that this attempt or an earlier one found to be rolled back.
    """

    def __init__(self, links: CheckpointLinks) -> None:
        self._links = links
        self._note = Note(f"{links.root}/PRESENT")
        self._gone: set[str] = set()  # the IDs whose files are deleted, which later scans skip
        self.rolled_back = set(self._note.value.get("rolled_back", ()))

        current = [record for record in links.records.values() if record.id not in self.rolled_back]
        saved_at = {record.name: (record.saved_at_ms, record.step) for record in current}
        remaining = [saved_at[record.name] for record in current if self._exists(record)]
        # A restored copy has a new modification time, but is as old as the checkpoint of its name.
        remaining += [saved_at.get(each.name, (each.saved_at_ms, each.step)) for each in links.complete_markers()]
        newest = max(remaining, default=(-1, -1))
        newer = {record.id for record in current if (record.saved_at_ms, record.step) > newest}
        if newer.intersection(self._note.value.get("present", ())):  # One vanished after the last attempt's last scan.
            self.rolled_back |= newer

    def note_present(self) -> None:
        """Record which checkpoints the program has now. Call this after each scan, because any may be the last."""
        present = []
        for record in list(self._links.records.values()):
            if record.id not in self._gone and self._exists(record):
                present.append(record.id)
            else:
                self._gone.add(record.id)
        self._note.write({"present": present, "rolled_back": sorted(self.rolled_back)})

    def _exists(self, record: Record) -> bool:
        return os.path.exists(f"{self._links.directory}/{record.name}")
