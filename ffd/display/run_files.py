"""Format the location and size of a run's files."""

from typing import TYPE_CHECKING

from ffd.display import terminal

if TYPE_CHECKING:
    from ffd.protocol.disk_shapes import DiskUsage, KeptOnClaim, RunFiles, StoredDirectory


def size_text(measured: RunFiles | DiskUsage | StoredDirectory) -> str:
    size = terminal.size(measured.size_bytes)
    if measured.is_partial:
        return f"at least {size}"
    return size


def files_text(files: RunFiles) -> str:
    """Return a text such as `/var/lib/ffd/runs/4 (403MiB)`, or "" if the run has no files."""
    places = []
    if files.directories:
        places.append(f"{' and '.join(files.directories)} ({size_text(files)})")
    if files.volume_claim:
        places.append(f"any checkpoints are in {files.workflow}/ on the volume claim {files.volume_claim}")
    places += [f"ffd's links to checkpoints {kept_text(directory)}" for directory in files.kept]
    return "; ".join(places)


def kept_text(directory: KeptOnClaim) -> str:
    """Return a text such as `(2GiB) in exp/.ffd-kept-606e2c914c1e on the volume claim data`."""
    text = f"({terminal.size(directory.size_bytes)}) in {directory.path}"
    if directory.claim:
        text += f" on the volume claim {directory.claim}"
    return text
