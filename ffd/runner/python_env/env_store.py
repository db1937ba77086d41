"""A directory of virtual environments that the tasks on one machine share. Each environment is built only once.

    KEY/            the environment, built in place because its scripts contain its absolute path
    KEY.complete    written last; it holds the size in bytes, and its modification time is the last use
    KEY.use         locked in shared mode by every process that uses the environment
    KEY.build       locked by the process that builds the environment, and by its uv processes

The kernel releases the locks of a process that is killed. The next task then finds no `KEY.complete` and starts over.
uv's caches are entries of the same kind, so that one size limit covers everything.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

CACHE_PREFIX = "cache-"
NO_LOCKS = (errno.ENOLCK, errno.ENOSYS, errno.ENOTSUP, 524)  # Cray's DVS gives 524, the kernel's own ENOTSUPP.


class EnvStore:
    """The environments in `root`. If the store `is_durable`, it must survive a power failure."""

    def __init__(self, root: str, limit_bytes: int, *, is_durable: bool = True) -> None:
        self._is_durable = is_durable
        self._root = root
        self._limit_bytes = limit_bytes
        self._use_locks: dict[str, int] = {}  # by the entry's path

    def use(self, key: str, build: Callable[[str, int], None], on_wait: Callable[[], None]) -> str:
        """Return the directory of an environment, which is safe from eviction until this process exits.

        Args:
            build: Creates the environment if it is missing. It gets the directory, and the descriptor of the build
                lock, which its child processes must inherit.
            on_wait: Called if another process is building the environment.
        """
        os.makedirs(self._root, mode=0o700, exist_ok=True)
        path = os.path.join(self._root, key)
        self._use_locks[path] = lock_file(f"{path}.use", fcntl.LOCK_SH)
        if self._touch_if_complete(path):
            return path
        try:
            build_lock = lock_file(f"{path}.build", fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            on_wait()
            build_lock = lock_file(f"{path}.build", fcntl.LOCK_EX)
        try:
            if self._touch_if_complete(path):
                return path
            _remove(path)
            try:
                build(path, build_lock)
                if self._is_durable:
                    _flush(build_lock)
                _mark_complete(path)
            except BaseException:
                shutil.rmtree(path, ignore_errors=True)
                raise
        finally:
            os.close(build_lock)
        self.evict()
        return path

    @contextmanager
    def cache(self, key: str) -> Iterator[str]:
        """Provide a directory for uv's cache, which is safe from eviction inside the `with` block."""
        os.makedirs(self._root, mode=0o700, exist_ok=True)
        path = os.path.join(self._root, CACHE_PREFIX + key)
        lock = lock_file(f"{path}.use", fcntl.LOCK_SH)
        try:
            yield path
        finally:
            with suppress(OSError):  # a full disk must not hide uv's own error
                _mark_complete(path)
            os.close(lock)

    def evict(self) -> None:
        """Delete unused entries until the store is within its limit, starting with the least recently used.

        Abandoned builds are always deleted. A cache goes first if it takes more than half of the limit, because each
        build uses the cache, which would otherwise displace all environments.
        """
        entries = []
        for path in self._entry_paths():
            size_bytes, used_at_s = _usage(path)
            is_large_cache = os.path.basename(path).startswith(CACHE_PREFIX) and size_bytes > self._limit_bytes / 2
            entries.append((not is_large_cache, used_at_s, size_bytes, path))
        total_bytes = sum(size_bytes for _, _, size_bytes, _ in entries)
        for _, used_at_s, size_bytes, path in sorted(entries):
            if (total_bytes > self._limit_bytes or not used_at_s) and _remove_if_unused(path, used_at_s):
                total_bytes -= size_bytes

    def _entry_paths(self) -> list[str]:
        names = [name.removesuffix(".use") for name in os.listdir(self._root) if name.endswith(".use")]
        return [os.path.join(self._root, name) for name in names]

    def _is_usable(self, path: str) -> bool:
        return os.path.exists(f"{path}/bin/python")  # The interpreter may have been uninstalled.

    def _touch_if_complete(self, path: str) -> bool:
        """Record a use of the entry. Return False if it has to be built."""
        if not self._is_usable(path):
            return False
        try:
            os.utime(f"{path}.complete")
        except FileNotFoundError:
            return False
        return True

    def _discard(self, path: str) -> bool:
        """Stop using an entry, and delete it. Return False if it stays, because another process uses it."""
        used_at_s = _usage(path)[1]
        os.close(self._use_locks.pop(path))
        return _remove_if_unused(path, used_at_s)


def lock_file(path: str, operation: int) -> int:
    """Lock a file and return its descriptor. Try again if an eviction deleted the file in the meantime."""
    while True:
        with ExitStack() as cleanup:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
            cleanup.callback(os.close, descriptor)
            try:
                fcntl.flock(descriptor, operation)
            except OSError as error:
                if error.errno not in NO_LOCKS:
                    raise
                hint = "put `slurm.work_dir` or `kubernetes.envs_dir` on one that does"
                raise OSError(error.errno, f"the file system of {path} does not support locks; {hint}") from None
            with suppress(FileNotFoundError):
                if os.path.samestat(os.fstat(descriptor), os.stat(path)):
                    cleanup.pop_all()
                    return descriptor


def _flush(descriptor: int) -> None:
    """Write the file system's pending data to disk, so that a power failure cannot damage a complete environment."""
    import ctypes  # only builds need it

    with suppress(AttributeError):  # syncfs is specific to Linux
        ctypes.CDLL(None).syncfs(descriptor)


def _mark_complete(path: str) -> None:
    size_bytes = 0
    for directory, _, names in os.walk(path):
        for name in names:
            with suppress(FileNotFoundError):  # another uv process may be using the cache
                size_bytes += os.lstat(os.path.join(directory, name)).st_size
    with open(f"{path}.complete", "w", encoding="ascii") as marker:
        marker.write(str(size_bytes))


def _usage(path: str) -> tuple[int, float]:
    """Return an entry's size in bytes and the time of its last use, or zeros if it is incomplete."""
    try:
        with open(f"{path}.complete", encoding="ascii") as marker:
            return int(marker.read() or 0), os.fstat(marker.fileno()).st_mtime
    except (FileNotFoundError, ValueError):
        return 0, 0


def _remove(path: str) -> None:
    """Delete an entry's files. The directory is renamed first, so that nothing finds a partly deleted one."""
    shutil.rmtree(f"{path}.deleted", ignore_errors=True)
    with suppress(FileNotFoundError):
        os.unlink(f"{path}.complete")
    with suppress(FileNotFoundError):
        os.rename(path, f"{path}.deleted")
    shutil.rmtree(f"{path}.deleted", ignore_errors=True)


def _remove_if_unused(path: str, used_at_s: float) -> bool:
    with ExitStack() as locks:
        try:
            for suffix in (".use", ".build"):
                locks.callback(os.close, lock_file(path + suffix, fcntl.LOCK_EX | fcntl.LOCK_NB))
        except BlockingIOError:
            return False
        if _usage(path)[1] != used_at_s:  # it was built or used after the caller looked at it
            return False
        _remove(path)
        os.unlink(f"{path}.build")
        os.unlink(f"{path}.use")
    return True
