"""Write a file or a directory tree of a replica to stdout, for `ffd cp` (`ffd.cli.debugging.file_receiver`).

Each record is a line of JSON, and `data` is followed by that many bytes. Paths are relative to what was requested:

    {"kind": "source", "path": "/work/out", "inode": 81}       where the original is, as an absolute path
    {"kind": "directory", "path": ""}
    {"kind": "file", "path": "model.bin"}                      or "executable"
    {"kind": "data", "size": 7}                                any number of times
    {"kind": "changed", "path": "model.bin"}                   if the file's size or time changed while it was read
    {"kind": "link", "path": "latest", "target": "model.bin"}
    {"kind": "skipped", "path": "data", "reason": "..."}       left out by design
    {"kind": "missed", "path": "tmp", "reason": "..."}         could not be read
    {"kind": "end"}                                            or {"kind": "error", "code": ..., "reason": ...}

Only what is inside the request's `roots`, such as the working directory, and outside its `hidden` directories is sent.
A link in the tree is treated as follows:

    latest -> step-100           its target is sent too, so it stays a link
    out -> the checkpoint dir    its target is in a root, so it is replaced by a copy
    data -> /datasets/c4         skipped

Each path is resolved, checked, and then opened without following links, in case one has appeared in between.

This script runs in the task's image, so it may use only the standard library of Python 3.7.
"""

from __future__ import annotations

import json
import os
import stat
import sys
from contextlib import suppress
from typing import Any, BinaryIO

PIECE_BYTES = 1 << 20
MAX_DEPTH = 199  # one less than the client accepts
SEARCH_ONLY = getattr(os, "O_PATH", os.O_RDONLY)  # A parent directory need not be readable.
UNFINISHED_COPY = ".cp.partial"  # The client may be writing into the directory that it copies.
OUTSIDE = "outside the task's working and checkpoint directories"


def main(request: dict[str, Any]) -> None:
    """Send `path`, which is relative to the directory `base`. "." stands for this process's directory."""
    Sender(sys.stdout.buffer, request["roots"], request["hidden"]).send(request["base"], request["path"])
    sys.stdout.buffer.flush()


class Sender:
    def __init__(self, stream: BinaryIO, roots: list[str], hidden: list[str]) -> None:
        self._stream = stream
        self._roots = [os.path.realpath(each) for each in roots]
        self._hidden = [os.path.realpath(each) for each in hidden]

    def send(self, base: str, path: str) -> None:
        real = os.path.realpath(os.path.join(base, path))
        if not self._is_allowed(real):
            self._write("error", code="forbidden", reason=f"{path} is {OUTSIDE}, or is private to ffd")
        elif not os.path.isdir(base) and not os.path.isabs(path):
            self._write("error", code="not_found", reason=f"the directory {base} does not exist any more")
        elif not (os.path.isfile(real) or os.path.isdir(real)):
            self._write("error", code="not_found", reason=f"there is no file or directory at {real}")
        else:
            with suppress(FileNotFoundError):
                self._write("source", path=real, inode=os.stat(real).st_ino)
            self._send_entry(real, "", {real: ""})
            self._write("end")

    def _is_allowed(self, real: str) -> bool:
        """Return whether the innermost root or hidden directory around a path is a root."""
        root = max((len(each) for each in self._roots if is_inside(real, each)), default=0)
        return root > max((len(each) for each in self._hidden if is_inside(real, each)), default=0)

    def _send_entry(self, real: str, name: str, trees: dict[str, str]) -> None:
        """Send what is at `real` as `name`. `trees` has the name of each enclosing tree, by its real path."""
        try:
            mode = os.lstat(real).st_mode
            if not self._is_allowed(real):
                self._write("skipped", path=name, reason="it is private to ffd or to the system")
            elif name.count("/") >= MAX_DEPTH:
                self._write("missed", path=name, reason=f"it is more than {MAX_DEPTH} levels deep")
            elif stat.S_ISLNK(mode):
                self._send_link(os.path.realpath(real), name, trees)
            elif stat.S_ISDIR(mode):
                self._send_directory(real, name, trees)
            elif stat.S_ISREG(mode):
                self._send_file(real, name)
            else:
                self._write("skipped", path=name, reason="it is not a regular file")
        except BrokenPipeError:
            raise
        except OSError as error:
            self._write("missed", path=name, reason=error.strerror)

    def _send_link(self, target: str, name: str, trees: dict[str, str]) -> None:
        tree = max((each for each in trees if is_inside(target, each)), key=len, default="")
        if not self._is_allowed(target):
            self._write("skipped", path=name, reason=f"it is a link that leads {OUTSIDE}")
        elif not os.path.exists(target):
            self._write("skipped", path=name, reason="it is a broken link")
        elif tree:
            sent_as = os.path.join("/", trees[tree], os.path.relpath(target, tree))
            self._write("link", path=name, target=os.path.relpath(sent_as, os.path.dirname("/" + name)))
        elif any(is_inside(each, target) for each in trees):
            self._write("skipped", path=name, reason="it is a link to a directory that contains it")
        else:
            self._send_entry(target, name, {**trees, target: name})

    def _send_directory(self, real: str, name: str, trees: dict[str, str]) -> None:
        descriptor = open_without_links(real, os.O_DIRECTORY)
        try:
            children = sorted(each for each in os.listdir(descriptor) if not each.endswith(UNFINISHED_COPY))
        finally:
            os.close(descriptor)
        self._write("directory", path=name)
        for child in children:
            self._send_entry(os.path.join(real, child), os.path.join(name, child), trees)

    def _send_file(self, real: str, name: str) -> None:
        """Send at most the file's initial size, so that the copy of a growing file ends."""
        with open(open_without_links(real, os.O_NONBLOCK), "rb", buffering=0) as file:
            before = os.fstat(file.fileno())
            self._write("executable" if before.st_mode & stat.S_IXUSR else "file", path=name)
            remaining = before.st_size
            while remaining:
                data = file.read(min(remaining, PIECE_BYTES))
                if not data:
                    break
                self._write("data", size=len(data))
                self._stream.write(data)
                remaining -= len(data)
            after = os.fstat(file.fileno())
        if remaining or (before.st_size, before.st_mtime_ns) != (after.st_size, after.st_mtime_ns):
            self._write("changed", path=name)

    def _write(self, kind: str, **fields: Any) -> None:
        self._stream.write(json.dumps({"kind": kind, **fields}).encode() + b"\n")


def is_inside(path: str, directory: str) -> bool:
    return (path + "/").startswith(directory.rstrip("/") + "/")


def open_without_links(path: str, flags: int) -> int:
    """Open an absolute path for reading. Raise OSError if any part of it is a symbolic link."""
    *parents, last = path.split("/")[1:]
    directory = os.open("/", SEARCH_ONLY)
    try:
        for name in parents:
            parent, directory = directory, os.open(name, SEARCH_ONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
            os.close(parent)
        return os.open(last or ".", os.O_RDONLY | os.O_NOFOLLOW | flags, dir_fd=directory)
    finally:
        os.close(directory)
