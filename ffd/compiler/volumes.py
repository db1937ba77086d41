"""Compile the `storage` and `volumes` fields, which mount persistent volume claims and scratch volumes.

    volumes:
      - {claim: datasets, mount: /data}       Task.volumes        outlives the attempt
      - {mount: /workspace, scratch: true}    Task.scratch_dirs   ends with the attempt

A scratch volume cannot be inside a claim's mount, so every path below one of `Task.volumes` is lasting storage.

The API checks the permission to use each claim when the workflow is submitted.
"""

import posixpath
import re

from msgspec import UNSET
from msgspec.structs import replace

from ffd.compiler.diagnostics import Diagnostics, Path
from ffd.compiler.raw import RawVolume
from ffd.core.packed_env import artifact_locations
from ffd.core.spec import Task, Text, Volume
from ffd.core.spec_rules.scalars import is_file_path
from ffd.core.text import quote

CLAIM = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
RESERVED_DIRECTORIES = ("ffd", "proc", "sys", "dev")  # Top-level directories reserved for ffd and Linux.
# The fields that a scratch volume cannot have, each with what to do instead.
CLAIM_FIELDS = {
    "claim": "remove `scratch` to keep the files on the claim, or remove `claim` for an empty directory",
    "read_only": "remove `read_only`, because the directory would stay empty",
    "sub_path": "remove `sub_path`, because the directory starts empty",
}


def read_storage(raw: RawVolume, faults: Diagnostics) -> Volume | None:
    if raw.scratch is True:
        message = "`storage` is shared between tasks, so it cannot be a scratch volume"
        hint = "name a `claim`, or move the volume to `defaults.volumes` to give each task its own directory"
        faults.add(("storage", "scratch"), message, hint=hint, key=True)
        return None
    return read_volume(raw, ("storage",), faults)


def read_volume(raw: RawVolume, path: Path, faults: Diagnostics) -> Volume:
    """Validate a volume that is not a scratch volume."""
    claim = "" if raw.claim is UNSET else raw.claim
    if raw.claim is UNSET:
        _report_missing_claim(path, faults)
    elif not CLAIM.fullmatch(claim):
        hint = "host paths cannot be mounted: ask your operator for a volume claim" if "/" in claim else ""
        message = f"expected the name of a volume claim, such as datasets, got {quote(claim)}"
        faults.add((*path, "claim"), message, hint=hint)
    _check_mount(raw.mount, (*path, "mount"), faults)
    sub_path = "" if raw.sub_path is UNSET else raw.sub_path
    if raw.sub_path is not UNSET and (not is_file_path(sub_path) or ":" in sub_path):
        message = f"expected a relative path inside the volume, such as llm/data, got {quote(sub_path)}"
        faults.add((*path, "sub_path"), message)
    return Volume(claim, raw.mount, sub_path, raw.read_only is True)


def read_volumes(storage: Volume | None, raws: list[RawVolume], path: Path, faults: Diagnostics) -> tuple[Volume, ...]:
    """Validate a task's volumes and return its claims, preceded by the workflow's `storage` if there is one."""
    volumes = [] if storage is None else [storage]
    mounts = {volume.mount for volume in volumes}
    for index, raw in enumerate(raws):
        if raw.scratch is True:
            _check_scratch(raw, (*path, index), faults)
        else:
            volumes.append(read_volume(raw, (*path, index), faults))
        if raw.mount and raw.mount in mounts:
            faults.add((*path, index, "mount"), f"another volume is already mounted at {raw.mount}")
        mounts.add(raw.mount)
    return tuple(volumes)


def with_volumes(task: Task, raws: list[RawVolume], path: Path, faults: Diagnostics) -> Task:
    """Add a task's `volumes` to `task`, whose only volume so far is the workflow's `storage`, if any."""
    volumes = read_volumes(task.volumes[0] if task.volumes else None, raws, (*path, "volumes"), faults)
    scratch_dirs = {raw.mount: index for index, raw in enumerate(raws) if raw.scratch is True and raw.mount}
    for mount, index in scratch_dirs.items():
        if outer := next((volume for volume in volumes if volume.mount and mount.startswith(f"{volume.mount}/")), None):
            message = f"the scratch volume at {mount} would hide a part of the volume at {outer.mount}"
            faults.add((*path, "volumes", index, "mount"), message, hint=f"choose a path outside {outer.mount}")
    task = replace(task, volumes=volumes, scratch_dirs=tuple(sorted(scratch_dirs)))
    if scratch_dirs:
        _check_lasting_paths(task, path, faults)
    return task


def _report_missing_claim(path: Path, faults: Diagnostics) -> None:
    if faults.touches((*path, "claim")) or faults.touches((*path, "scratch")):  # The decoder has dropped a bad value.
        return
    hint = "name a persistent volume claim, or add `scratch: true` for an empty directory that ends with the attempt"
    if path == ("storage",):
        hint = "name a persistent volume claim; for an empty directory, use `scratch: true` in a task's `volumes`"
    faults.add(path, "missing required field `claim`", hint=hint)


def _check_scratch(raw: RawVolume, path: Path, faults: Diagnostics) -> None:
    for field, hint in CLAIM_FIELDS.items():
        if getattr(raw, field) not in (UNSET, False):
            faults.add((*path, field), f"`{field}` cannot be combined with `scratch`", hint=hint, key=True)
    if raw.mount == "/dev/shm":
        hint = "remove this volume, and set the size with `resources.shm`"
        faults.add((*path, "mount"), "every task already has shared memory at /dev/shm", hint=hint)
    else:
        _check_mount(raw.mount, (*path, "mount"), faults)


def _check_mount(mount: str, path: Path, faults: Diagnostics) -> None:
    if not mount:
        if not faults.touches(path):  # The decoder has dropped a bad value.
            faults.add(path[:-1], "missing required field `mount`", hint="add an absolute path, such as /data")
    elif not mount.startswith("/") or not is_file_path(mount[1:]) or ":" in mount:
        faults.add(path, f"expected an absolute directory path, such as /data, got {quote(mount)}")
    elif mount.split("/")[1] in RESERVED_DIRECTORIES:
        faults.add(path, f"the mount path {mount} is reserved: choose another path, such as /data")


def _check_lasting_paths(task: Task, path: Path, faults: Diagnostics) -> None:
    """Refuse checkpoints and artifacts that would stay in a scratch volume. A pod checks the paths that vary."""
    # A relative `checkpoint.path` becomes a link to the runtime's checkpoint directory, so `workdir` does not count.
    if task.checkpoint is not None and (mount := _scratch_dir_of(task, "", task.checkpoint.path)):
        message = f"the checkpoints would be deleted with the scratch volume at {mount}"
        hint = "save them in $FFD_CHECKPOINT_DIR, with `checkpoint: true`, or on a volume with a `claim`"
        faults.add((*path, "checkpoint", "path"), message, hint=hint)
    for name, location in artifact_locations(task.env).items():
        if task.is_file_artifact(name) and (mount := _scratch_dir_of(task, task.workdir, location)):
            message = f"the artifact {name} would be deleted with the scratch volume at {mount}"
            hint = "add `store: true` to the artifact, or use a `path` on a volume with a `claim`"
            faults.add((*path, "artifacts", name), message, hint=hint, key=True)


def _scratch_dir_of(task: Task, workdir: Text, location: Text) -> str:
    """Return the mount path of the scratch volume that certainly contains `location`, or else "".

    Only the directories before the first expression or variable are known, so `/work/out/${{ item }}.pt` counts as
    `/work/out`. It may then be on any claim that is mounted below that directory.
    """
    start, path = (text if isinstance(text, str) else "$".join(text.parts[::2]) for text in (workdir, location))
    if not path or path.startswith("$"):
        return ""
    known, variable, _ = posixpath.join(start, path).partition("$")
    directory = posixpath.normpath(posixpath.dirname(known) if variable else known) + "/"
    for volume in task.volumes:
        if directory.startswith(f"{volume.mount}/") or volume.mount.startswith(directory):
            return ""
    return next((mount for mount in reversed(task.scratch_dirs) if directory.startswith(f"{mount}/")), "")
