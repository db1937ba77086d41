"""Manage the store's files in the state directory, including the leader lock and the high-water mark.

These functions perform blocking file I/O.
"""

import contextlib
import fcntl
import os
from pathlib import Path

from ffd.errors import PluginError, WrongSettings
from ffd.host.atomic_file import replace_file
from ffd.host.presence import exists
from ffd.plugins.ports import Head

DIRECTORY_MODE = 0o700
FILE_MODE = 0o600
ZEROS_BYTES = 1 << 20  # Size of each write when a file is preallocated.
MARKS = {"high-water": "sqlite", "high-water-postgres": "postgres"}  # Maps each high-water file to its store.
NETWORK_FILESYSTEMS = frozenset(
    {
        "9p", "afs", "beegfs", "ceph", "cifs", "dvs", "fuse.beegfs", "fuse.ceph", "fuse.gcsfuse", "fuse.glusterfs",
        "fuse.juicefs", "fuse.rclone", "fuse.s3fs", "fuse.sshfs", "gfs2", "glusterfs", "gpfs", "lustre", "ncpfs", "nfs",
        "nfs4", "ocfs2", "orangefs", "panfs", "pvfs2", "smb2", "smb3", "smbfs", "wekafs",
    }
)  # fmt: skip


def prepare(directory: Path, database: Path) -> None:
    """Create the state directory and an empty database file if they are missing, accessible only to their owner.

    Raises PluginError if this fails or if the directory is on a network file system, where file locks and shared memory
    do not work.
    """
    try:
        directory.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)
        refuse_network(directory, mounts())
        # Never open an existing database here, because closing the descriptor would release SQLite's locks.
        with contextlib.suppress(FileExistsError):
            os.close(os.open(database, os.O_CREAT | os.O_EXCL | os.O_WRONLY, FILE_MODE))
        database.chmod(FILE_MODE)
    except OSError as error:
        raise PluginError(
            f"the state directory {directory} cannot be used: {error.strerror}",
            hint="make it writable for the user that runs the daemon, or choose another (daemon.state_dir)",
        ) from error


def preallocate(path: Path, size_bytes: int) -> None:
    """Extend a file to `size_bytes` with zeros and sync it. On OSError, restore the original size and re-raise."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        before = os.fstat(descriptor).st_size
        try:
            missing = max(0, size_bytes - before)
            while missing:
                missing -= os.pwrite(descriptor, bytes(min(missing, ZEROS_BYTES)), size_bytes - missing)
            os.fsync(descriptor)
        except OSError:
            os.ftruncate(descriptor, before)
            raise
    finally:
        os.close(descriptor)


def refuse_network(directory: Path, mounts: str) -> None:
    """Raise WrongSettings if `directory` is on a network file system. `mounts` is the text of /proc/self/mounts."""
    if kind := refused_filesystem(directory, mounts):
        raise WrongSettings(
            f"the state directory {directory} is on a network file system ({kind}): SQLite would lose data there",
            hint="set daemon.state_dir to a directory on a local disk",
        )


def refused_filesystem(directory: Path, mounts: str) -> str:
    """Return the type of the directory's file system if that rules it out as a state directory, or else ""."""
    kind = filesystem_of(directory.resolve(), mounts)
    # Releases before 0.4.0 created databases on these three, which must still open. `ffd doctor` reports them.
    is_in_use = kind in ("dvs", "panfs", "wekafs") and (directory / "ffd.db").exists()
    return kind if kind in NETWORK_FILESYSTEMS and not is_in_use else ""


def filesystem_of(path: Path, mounts: str) -> str:
    """Return the type of the file system that contains `path`, or "" if it is unknown.

    If several file systems share a mount point, the last one takes precedence.
    """
    depth, kind = -1, ""
    for line in mounts.splitlines():
        fields = line.split(" ")
        if len(fields) < 3:
            continue
        point = Path(fields[1].replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\"))
        if len(point.parts) >= depth and path.is_relative_to(point):
            depth, kind = len(point.parts), fields[2]
    return kind


def mounts() -> str:
    """Return the contents of /proc/self/mounts, or "" if it cannot be read."""
    try:
        return Path("/proc/self/mounts").read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:
        return ""  # not Linux


class FileLock:
    """A file lock that the operating system releases when the process dies, even from SIGKILL.

    The descriptor is closed on exec, so child programs do not inherit the lock. It otherwise stays open, so locking
    still works if the process runs out of file descriptors.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor = -1

    def acquire(self) -> bool:
        if self._descriptor < 0:
            self._descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def release(self) -> None:
        if self._descriptor >= 0:
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)

    def close(self) -> None:
        """Close the file, which also releases the lock."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


class HighWater:
    """A file outside the database that records the highest commit known to be durable (the high-water mark).

    The mark reveals data loss. A database has lost commits if its latest commit is below the mark, or if it has a
    different digest for the marked commit. The file is updated only periodically, so it can lag behind the database.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def read(self) -> Head | None:
        """Return the recorded commit, or None if the file does not exist. Raise WrongSettings if it is malformed."""
        try:
            text = self._path.read_bytes()
        except FileNotFoundError:
            return None
        number, _, digest = text.strip().partition(b" ")
        try:
            return Head(int(number), bytes.fromhex(digest.decode()))
        except ValueError:
            raise WrongSettings(
                f"{self._path} is not a valid high-water mark file",
                code="lost_commits",
                hint="start the daemon with --accept-loss to reset the file",
            ) from None

    def refuse_switch(self, head: Head) -> None:
        """Prevent the daemon from starting with outdated data after a switch between SQLite and Postgres.

        `head` is the latest commit of the configured store. Raises WrongSettings if the other store was used more
        recently with this state directory and has later commits. With outdated data, the daemon would kill running
        tasks that it has no record of and rerun finished tasks.
        """
        current = MARKS[self._path.name]
        used_ns = self._path.stat().st_mtime_ns if exists(self._path) else 0
        for name, other in MARKS.items():
            path = self._path.with_name(name)
            is_newer = other != current and exists(path) and path.stat().st_mtime_ns > used_ns
            mark = HighWater(path).read() if is_newer else None
            if mark is not None and mark.number > head.number:
                raise WrongSettings(
                    f"{path.parent} was last used with the {other} store, up to commit {mark.number},"
                    f" but the {current} store ends at commit {head.number}",
                    code="lost_commits",
                    field="daemon.store",
                    hint=f'run `ffd store copy {other} {current}` first, or set daemon.store = "{other}";'
                    " to discard that state and its running tasks, pass --accept-loss",
                )

    def raise_to(self, head: Head) -> None:
        """Record `head` as the highest durable commit. Raise OSError if the file cannot be written.

        An older `head` is ignored, because it may come from a former leader that was paused.
        """
        written = self.read()
        if written is None or written.number < head.number:
            self.write(head)

    def write(self, head: Head) -> None:
        """Atomically overwrite the high-water mark file with the commit `head`."""
        replace_file(self._path, f"{head.number} {head.digest.hex()}\n".encode(), durable=True, mode=FILE_MODE)
