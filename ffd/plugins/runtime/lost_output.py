"""Record that a replica's output did not reach its log, usually because the disk was full.

The note goes into the exit report, which the database keeps. Only an item's last attempt shows that note, so the log
itself is marked too, in a way that needs no free space.
"""

import contextlib
import os

import msgspec

from ffd.core.reports import ReplicaExited

CUT = b"\n[ffd] lines may be missing here: the log could not be written\n"
UNREAD = b"\n[ffd] lines may be missing here: the log could not be read in time\n"


def with_lost_output(exited: ReplicaExited, log: str, lost_bytes: int = 0) -> ReplicaExited:
    """Add a note about lost output to an exit report. `log` is the log's path, and `lost_bytes` is 0 if it is unknown.

    The note goes into the warnings, which users see after a success, and the log excerpt, which explains a failure.
    """
    loss = f"{lost_bytes} bytes of output were lost" if lost_bytes else "output was lost"
    text = f"{loss} because {log} could not be written; check the free space and quota"
    warnings = {**exited.artifact_warnings, "lost log": text}
    tail = f"{exited.tail}\nffd: {text}".lstrip("\n")
    return msgspec.structs.replace(exited, artifact_warnings=warnings, tail=tail)


def mark_incomplete(log: str, marker: bytes = CUT) -> None:
    """End a log file with a gap marker, if possible. If the file cannot grow, the marker replaces its last bytes.

    An empty file is removed instead, so that readers report it as missing and not as a program without output.
    """
    with contextlib.suppress(OSError), open(log, "r+b", buffering=0) as file:
        size_bytes = file.seek(0, os.SEEK_END)
        with contextlib.suppress(OSError):
            if os.pwrite(file.fileno(), marker, size_bytes) == len(marker):
                return
        if size_bytes:
            os.pwrite(file.fileno(), marker, max(0, file.seek(0, os.SEEK_END) - len(marker)))
        else:
            os.unlink(log)
