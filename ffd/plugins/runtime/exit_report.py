"""What a replica left when it ended: outputs, the last lines of its log, and words for its exit; or for why it never
started. Called by `local`; `kubernetes` reads outputs the same way."""

from __future__ import annotations

import codecs
import errno
import os
import stat
from typing import Any

import msgspec

from ffd.core.model import AttemptId
from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.plugins.runtime.artifacts import MOST_BYTES, registered

TAIL_LINES_COUNT = 20
NOT_THE_FILES_FAULT = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EIO})
# Why a replica could not be started: what its document is to blame for, and what helps where the machine is.
USERS_ERRNOS = {
    errno.E2BIG: "its arguments and environment together are larger than this system takes: `files` take large values",
    errno.ENOEXEC: "its command is not executable here (a script needs a first line such as #!/bin/sh)",
    errno.ENOENT: "its command or working directory vanished, or the interpreter its first line names does not exist",
    errno.EACCES: "its command or working directory may not be used by this user",
}
HINTS = {
    errno.EMFILE: ": too many open files (`ulimit -n`)",
    errno.ENFILE: ": this machine has too many open files",
    errno.EAGAIN: ": too many processes (`ulimit -u`)",
    errno.ENOSPC: ": the disk of the state directory is full",
}


class Outputs(msgspec.Struct, frozen=True):
    """(name, value) pairs in file order: raw texts, or JSON values; artifacts first. `fault`: what could not be read of
    the file, or is not known of an artifact. `lacks`: why one is missing, which fails the task."""

    pairs: tuple[tuple[str, Any], ...] = ()
    fault: str = ""
    are_json: bool = False
    lacks: str = ""


class Exit(msgspec.Struct, frozen=True):
    """Exactly one of `code` >= 0 or `signal` > 0, or neither. `kind` as in ReplicaExited."""

    code: int = -1
    signal: int = 0
    kind: str = ""
    message: str = ""


def launch_failed(key: tuple[AttemptId, int], number: int, at_ms: int) -> LaunchFailed:
    """The report of a replica that the system refused to start, with this errno."""
    if number in USERS_ERRNOS:
        return LaunchFailed(*key, "error", USERS_ERRNOS[number], at_ms)
    said = f"this machine could not start it: {os.strerror(number)}{HINTS.get(number, '')}"
    return LaunchFailed(*key, "launch", said, at_ms)


def exit_report(
    key: tuple[AttemptId, int],
    found: Exit,
    outputs_path: str,
    log_path: str,
    output_bytes: int,
    tail_bytes: int,
    at_ms: int,
) -> ReplicaExited:
    """The report of an exit, with outputs, and with the end of the log where something went wrong."""
    outputs = read_outputs(outputs_path, output_bytes)
    kind, message = ("error", outputs.lacks) if outputs.lacks else (found.kind, found.message)
    return ReplicaExited(
        *key,
        found.code,
        found.signal,
        kind,
        message,
        outputs.pairs,
        outputs.fault,
        "" if found.code == 0 else read_tail(log_path, tail_bytes),
        at_ms,
        outputs.are_json,
    )


def read_tail(path: str, limit_bytes: int) -> str:
    """The last lines of a log: at most TAIL_LINES_COUNT and `limit_bytes`; what is not UTF-8 is replaced."""
    try:
        return tail_of(_read(path, limit_bytes, is_tail=True))
    except OSError:
        return ""


def tail_of(data: bytes) -> str:
    """Its last lines."""
    lines = data.rstrip(b"\n").split(b"\n")[-TAIL_LINES_COUNT:]
    return b"\n".join(lines).decode(errors="replace")


def read_outputs(path: str, limit_bytes: int) -> Outputs:
    """`name=value` lines whose values are raw text (blanks around names and values do not count), or one JSON object
    that is the whole file. No file, no outputs. A
    line that is neither is left out, the others count: whoever wrote them has done its work. OSError when the machine
    has no descriptor or memory left."""
    try:
        data = _read(path, limit_bytes + 1)
    except FileNotFoundError:
        return Outputs()
    except OSError as error:
        if error.errno in NOT_THE_FILES_FAULT:
            raise
        return Outputs(fault=f"$FFD_OUTPUT cannot be read: {error.strerror}")
    if len(data) > limit_bytes:
        end = _read(path, MOST_BYTES, is_tail=True)
        return parse_outputs(end, f"$FFD_OUTPUT has more than {limit_bytes} bytes (limits.output_bytes)")
    return parse_outputs(data)


def parse_outputs(data: bytes, fault: str = "") -> Outputs:
    """Of the whole content of the file; with a `fault`, of its end, where the artifacts are."""
    found = registered(data)
    outputs = Outputs(fault=fault) if fault else _parse(found.rest)
    if found.rest is data:
        return outputs
    others = [pair for pair in outputs.pairs if pair[0] not in found.values]
    said = "; ".join(filter(None, (outputs.fault, found.warning)))
    return Outputs((*found.values.items(), *others), said, outputs.are_json, found.fault)


def _parse(data: bytes) -> Outputs:
    data = data.removeprefix(codecs.BOM_UTF8)
    text = data.decode(errors="replace")
    outputs = _read_object(text) if text.lstrip().startswith("{") else _read_lines(text)
    if "\ufffd" not in text or text.encode() == data:
        return outputs
    fault = f"$FFD_OUTPUT is not UTF-8; {outputs.fault}".removesuffix("; ")
    return Outputs(outputs.pairs, fault, outputs.are_json)


def _read(path: str, most_bytes: int, *, is_tail: bool = False) -> bytes:
    """The first, or last, bytes of a file. The task may have put anything there: a pipe must not make us wait."""
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        about = os.fstat(fd)
        if not stat.S_ISREG(about.st_mode):
            raise OSError(errno.EINVAL, "not a regular file")
        if is_tail:
            os.lseek(fd, max(0, about.st_size - most_bytes), os.SEEK_SET)
        parts: list[bytes] = []
        while most_bytes > 0 and (part := os.read(fd, most_bytes)):
            parts.append(part)
            most_bytes -= len(part)
        return b"".join(parts)
    finally:
        os.close(fd)


def _read_object(text: str) -> Outputs:
    try:
        values = msgspec.json.decode(text, type=dict[str, Any])
    except (msgspec.DecodeError, RecursionError) as error:
        return Outputs(fault=f"$FFD_OUTPUT begins with {{ but is no JSON object: {error}")
    return Outputs(tuple(values.items()), are_json=True)


def _read_lines(text: str) -> Outputs:
    pairs: list[tuple[str, Any]] = []
    wrong: list[int] = []
    for number, line in enumerate(text.split("\n"), start=1):
        line = line.removesuffix("\r")
        name, equals, value = line.partition("=")
        if equals and name.strip():
            pairs.append((name.strip(), value.strip()))
        elif line.strip():
            wrong.append(number)
    if not wrong:
        return Outputs(tuple(pairs))
    more = f", and {len(wrong) - 1} more" if len(wrong) > 1 else ""
    return Outputs(tuple(pairs), f"line {wrong[0]} of $FFD_OUTPUT is not name=value{more}")
