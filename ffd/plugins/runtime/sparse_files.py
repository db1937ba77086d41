"""Hole punching: free a byte range inside a file without changing any offsets. Works on Linux and macOS."""

import ctypes
import errno
import fcntl
import os
import struct
import sys
from functools import cache

_IS_LINUX = sys.platform == "linux"
FALLOC_KEEP_SIZE, FALLOC_PUNCH_HOLE = 0x01, 0x02  # Linux
_F_PUNCHHOLE = 99  # macOS: fcntl with struct {flags, reserved, offset, length}


def punch_hole(path: str, start: int, end: int) -> bool:
    """Free the disk space of the byte range [start, end) without changing any offsets.

    Return False if the operating system or file system cannot punch holes. Raises OSError if the file cannot be opened.
    """
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        return _punch(fd, start, end - start)
    finally:
        os.close(fd)


def _punch(fd: int, start: int, size: int) -> bool:
    if not _IS_LINUX:
        try:
            fcntl.fcntl(fd, _F_PUNCHHOLE, struct.pack("IIqq", 0, 0, start, size))
        except OSError:
            return False
        return True
    while _libc().fallocate(fd, FALLOC_PUNCH_HOLE | FALLOC_KEEP_SIZE, start, size):
        if ctypes.get_errno() != errno.EINTR:
            return False
    return True


@cache
def _libc() -> ctypes.CDLL:
    libc = ctypes.CDLL(None, use_errno=True)
    libc.fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    return libc
