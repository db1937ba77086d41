"""Notice that a stored artifact still has files from an attempt that did not succeed.

This matters only if the artifact's path outlives the attempt. The task wrapper creates `Leftovers` before the program
starts, and calls `finish` after a success. The method is that of `ffd/plugins/_runtime/shell_wrapper/leftovers.sh`.

An attempt leaves a small file, the *record*, for the next one. It has three lines: the attempt that wrote it, the path,
and the files that were there before, as JSON. If the next attempt finds a record, the files that differ from that list
are the *leftovers*. `finish` reports those that the program has neither deleted, replaced nor emptied. It deletes the
record, unless the next attempt must still know about untouched leftovers.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Callable
from contextlib import suppress

from ffd._portable.checkpoint_dir import is_inside
from ffd._runner.setup import Setup, signatures

AT_FDCWD, AT_SYMLINK_NOFOLLOW, STATX_BTIME = -100, 0x100, 0x800
STATX_BYTES, BTIME_BYTES = 256, slice(80, 92)  # the layout of Linux's `struct statx`


class Leftovers:
    """The files at an artifact's path that an unsuccessful attempt wrote. Create this before the program starts."""

    def __init__(self, setup: Setup, path: str) -> None:
        env = setup.env
        self.path, self._is_gang = path, setup.plan["ranks"] > 1
        self._checkpoint_dir = env.get("FFD_CHECKPOINT_DIR", "")
        self.record = record_path(setup, path) if setup.rank == 0 else ""
        self._left: dict[str, tuple[list[int], bytes]] = {}  # path -> its signature and birth time
        self._emptied: Callable[[], set[str]] = set  # returns the leftovers that the program has emptied
        run = env.get("FFD_RUN", "")
        item = f"{run}/{env.get('FFD_TASK')}[{env.get('FFD_ITEM')}]#"
        self._owner = f"{item}{env.get('FFD_ATTEMPT')}"  # the attempt that a warning would name
        self.initial: dict[str, list[int]] = {}  # the files before the program started
        if not self.record:
            return
        files = self.initial = self.files()
        with suppress(OSError, ValueError), open(self.record, "rb") as file:
            owner, _, before = file.readline().decode().strip(), file.readline(), json.load(file)
            if owner.startswith(item) or not owner.startswith(f"{run}/"):  # Another item may just be running.
                self._left = {name: (now, _birth(name)) for name, now in files.items() if before.get(name) != now}
            self._owner = owner if self._left else self._owner
        if not self._left:
            self._save({} if self._is_gang else files)
        elif not self.is_checkpoint():
            with suppress(ImportError):  # An image's Python may lack ctypes.
                from ffd._runner.artifacts.truncations import Truncations  # slow to import, and rarely needed

                self._emptied = Truncations(self._left).finish

    def finish(self) -> str:
        """Return the attempt whose files are part of the finished artifact, or ""."""
        if not self.record:
            return ""
        files = self.files() if self._left and not self.is_checkpoint() else {}
        emptied = self._emptied()
        remaining = [
            name
            for name, (signature, birth) in self._left.items()
            if name in files and name not in emptied and (files[name][0], _birth(name)) == (signature[0], birth)
        ]
        untouched = {name for name in remaining if files[name] == self._left[name][0]}
        if untouched and not self._is_gang:
            self._save({name: signature for name, signature in files.items() if name not in untouched})
        else:
            with suppress(OSError):
                os.unlink(self.record)
        return self._owner if remaining else ""

    def files(self) -> dict[str, list[int]]:
        """Return the inode, size and mtime of each file. The device is left out, because it differs between nodes."""
        try:
            return {name: list(signature[1:]) for name, signature in signatures(os.path.realpath(self.path)).items()}
        except OSError:  # Another replica is deleting files.
            return {}

    def is_checkpoint(self) -> bool:
        path, directory = os.path.realpath(self.path), os.path.realpath(self._checkpoint_dir)
        return bool(self._checkpoint_dir) and (is_inside(path, directory) or is_inside(directory, path))

    def _save(self, files: dict[str, list[int]]) -> None:
        with suppress(OSError):  # A volume may be read-only outside the artifact.
            os.makedirs(os.path.dirname(self.record), exist_ok=True)
            with open(self.record, "wb") as file:
                file.write(os.fsencode(f"{self._owner}\n{self.path}\n{json.dumps(files)}"))


def record_path(setup: Setup, path: str) -> str:
    """Return the path of an artifact's record, or "" if the artifact is deleted with the attempt."""
    real, volumes = os.path.realpath(path), setup.plan["shared"]
    if volumes is None:  # The replica is not a pod.
        records = "" if setup.directory and is_inside(real, setup.directory) else setup.plan.get("records", "")
    else:
        volume = max((each for each in volumes if is_inside(real, each)), key=len, default="")
        is_checkpoint = volume == setup.env.get("FFD_CHECKPOINT_DIR")  # The program must find only its own files there.
        records = "" if is_checkpoint else volume and f"{volume}/.ffd/checksums"
    is_outside = records and not is_inside(records, real)  # Otherwise the record would become part of the artifact.
    return f"{records}/{hashlib.sha256(os.fsencode(real)).hexdigest()}.stored.open" if is_outside else ""


def _birth(path: str) -> bytes:
    """Return a file's birth time, which tells it from a deleted file with its inode. It is constant if unknown."""
    with suppress(AttributeError, ImportError, OSError):
        import ctypes  # slow to import, and rarely needed

        status = ctypes.create_string_buffer(STATX_BYTES)
        ctypes.CDLL(None).statx(AT_FDCWD, os.fsencode(path), AT_SYMLINK_NOFOLLOW, STATX_BTIME, status)
        return status.raw[BTIME_BYTES]
    return b""
