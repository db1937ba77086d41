"""Simulate Python on macOS: a stand-in interpreter that lacks /proc and what only Linux has.

`install` writes a `python3` script that hides /proc in a private mount namespace, and then runs this file in place of
the program. This file changes the standard library, and then runs the program. `sys.executable` is the script, so the
simulation also covers the processes that ffd starts with `-I -S`, such as the supervisor and the task wrapper.

The kernel and the shell remain those of Linux.
"""

import ctypes
import errno
import importlib
import os
import re
import runpy
import stat
import struct
import sys

PACKAGE = os.path.abspath(os.path.join(__file__, "../../../../ffd")) + os.sep
HIDE_PROC = ("unshare", "--map-root-user", "--mount", "sh", "-c", 'mount -t tmpfs none /proc && exec "$@"', "sh")
SCRIPT = """#!/bin/sh
[ ! -e /proc/self ] || exec {hide_proc} "$0" "$@"
options=
while case $1 in -[BEIPSsu]*) true ;; *) false ;; esac; do options="$options $1"; shift; done
exec {python} $options {file} "$0" "$@"
"""
MISSING = {  # The names that Python lacks on macOS, by module. A task's Python may lack `waitid`.
    "select": r"epoll|EPOLL.*|POLLRDHUP",  # first, because importing `socket` looks at this module
    "posix os": r"waitid.*|pidfd_.*|P_PIDFD|sched_[gs]et(affinity|param|scheduler)|O_(PATH|TMPFILE|DIRECT|NOATIME)"
    r"|memfd_.*|eventfd.*|splice|copy_file_range|posix_f(allocate|advise)|fdatasync|.*xattr|[gs]etres[ug]id|getrandom"
    r"|pipe2",
    "_signal signal": r"pidfd_.*|sigwaitinfo|sigtimedwait|SIGRT.*|SIGPWR|SIGPOLL|SIGSTKFLT",
    "_socket socket": r"SO_(PEERCRED|PASSCRED|DOMAIN|PROTOCOL)|SOCK_(CLOEXEC|NONBLOCK)|MSG_MORE"
    r"|TCP_(KEEPIDLE|USER_TIMEOUT|CORK|QUICKACK|INFO)",
    "fcntl": r"F_[GS]ETPIPE_SZ|F_.*SEAL.*|FICLONE.*",
    "resource": r"prlimit|RUSAGE_THREAD",
    "time": r"CLOCK_BOOTTIME",
    "mmap": r"MADV_.*HUGEPAGE|MAP_POPULATE",
}
MISSING_IN_LIBC = r"prctl|inotify_.*|fallocate|syncfs|syscall|renameat2|statx"
SO_PEERCRED, LOCAL_PEERCRED = (1, 17), (0, 1)  # the level and the option, on Linux and on macOS


def install(directory: str) -> str:
    """Write the stand-in interpreter and a `stat` without GNU's options into `directory`. Return the former's path."""
    import shlex

    os.makedirs(directory)
    python = SCRIPT.format(
        hide_proc=shlex.join(HIDE_PROC), python=shlex.quote(sys.executable), file=shlex.quote(__file__)
    )
    for name, text in (("python3", python), ("stat", "#!/bin/sh\necho 'stat: illegal option -- c' >&2; exit 1\n")):
        with open(os.open(f"{directory}/{name}", os.O_WRONLY | os.O_CREAT, 0o755), "w") as file:
            file.write(text)
    return f"{directory}/python3"


class Platform(str):
    """A `sys.platform` that is "darwin" for ffd. Other code sees "linux", because it would load libraries of macOS."""

    def _seen(self) -> str:
        return "darwin" if sys._getframe(2).f_code.co_filename.startswith(PACKAGE) else "linux"

    def __eq__(self, other: object) -> bool:
        return self._seen() == other

    def __ne__(self, other: object) -> bool:
        return self._seen() != other

    def __format__(self, spec: str) -> str:
        return self._seen()

    __hash__ = str.__hash__


def remove_linux() -> None:
    for names, pattern in MISSING.items():
        for module in map(importlib.import_module, names.split()):
            for name in list(filter(re.compile(pattern).fullmatch, vars(module))):
                delattr(module, name)
                if name in getattr(module, "__all__", ()):
                    module.__all__.remove(name)
    os.process_cpu_count = os.cpu_count  # as `os` defines it without `sched_getaffinity`
    import socket

    find_function, get_option, change_mode = ctypes.CDLL.__getitem__, socket.socket.getsockopt, os.fchmod

    def change_mode_of_file(fd: int, mode: int) -> None:
        if stat.S_ISSOCK(os.fstat(fd).st_mode):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        change_mode(fd, mode)

    def find_portable_function(library: ctypes.CDLL, name: str) -> object:
        if re.fullmatch(MISSING_IN_LIBC, name):
            raise AttributeError(name)
        return find_function(library, name)

    def get_macos_option(link: socket.socket, *arguments: int) -> object:
        if link.family != socket.AF_UNIX or arguments[:2] != LOCAL_PEERCRED:
            return get_option(link, *arguments)
        _, uid, gid = struct.unpack("iII", get_option(link, *SO_PEERCRED, 12))
        return struct.pack("IIhI60x", 0, uid, 1, gid)[: arguments[2]]

    ctypes.CDLL.__getitem__, socket.socket.getsockopt = find_portable_function, get_macos_option
    os.fchmod, sys.platform = change_mode_of_file, Platform("linux")


def remove_proc() -> None:
    """Make the empty mount point that hides /proc look like no directory at all."""

    def refuse_listing(event: str, arguments: tuple[object, ...]) -> None:
        if event in ("os.listdir", "os.scandir") and str(arguments[0]) == "/proc":
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), "/proc")

    is_directory = os.path.isdir
    sys.addaudithook(refuse_listing)
    os.path.isdir = lambda path: path != "/proc" and is_directory(path)


def run_program(first: str, *rest: str) -> None:
    """Run what follows the interpreter's options on its command line."""
    if not sys.flags.safe_path:
        sys.path[0] = {"-c": "", "-": "", "-m": os.getcwd()}.get(first, os.path.dirname(os.path.abspath(first)))
    if first == "-m":
        sys.argv = list(rest)
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    elif first in ("-c", "-"):
        sys.argv = [first, *rest[first == "-c" :]]
        exec(rest[0] if first == "-c" else sys.stdin.read(), {"__name__": "__main__"})  # noqa: S102
    else:
        sys.argv = [first, *rest]
        runpy.run_path(first, run_name="__main__")


if __name__ == "__main__":
    sys.executable = sys.argv[1]
    remove_linux()
    remove_proc()
    run_program(*sys.argv[2:])
