"""Compile the `storage` and `volumes` fields, which mount persistent volume claims.

The API checks the permission to use each claim when the workflow is submitted.
"""

from __future__ import annotations

import re

from msgspec import UNSET

from ffd.core._document.diagnostics import Diagnostics, Path, quote
from ffd.core._document.raw import RawVolume
from ffd.core._document.scalars import is_file_path
from ffd.core.spec import Volume

CLAIM = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
RESERVED_DIRECTORIES = ("ffd", "proc", "sys", "dev")  # Top-level directories reserved for ffd and Linux.


def read_volume(raw: RawVolume, path: Path, faults: Diagnostics) -> Volume:
    if not CLAIM.fullmatch(raw.claim):
        hint = "host paths cannot be mounted: ask your operator for a volume claim" if "/" in raw.claim else ""
        message = f"expected the name of a volume claim, such as datasets, got {quote(raw.claim)}"
        faults.add((*path, "claim"), message, hint=hint)
    _check_mount(raw.mount, (*path, "mount"), faults)
    sub_path = "" if raw.sub_path is UNSET else raw.sub_path
    if raw.sub_path is not UNSET and (not is_file_path(sub_path) or ":" in sub_path):
        message = f"expected a relative path inside the volume, such as llm/data, got {quote(sub_path)}"
        faults.add((*path, "sub_path"), message)
    return Volume(raw.claim, raw.mount, sub_path, raw.read_only is True)


def read_volumes(storage: Volume | None, raws: list[RawVolume], path: Path, faults: Diagnostics) -> tuple[Volume, ...]:
    """Validate a task's volumes and return them, preceded by the workflow's `storage` volume if there is one."""
    volumes = [] if storage is None else [storage]
    for index, raw in enumerate(raws):
        volume = read_volume(raw, (*path, index), faults)
        if any(other.mount == volume.mount for other in volumes):
            faults.add((*path, index, "mount"), f"another volume is already mounted at {volume.mount}")
        volumes.append(volume)
    return tuple(volumes)


def _check_mount(mount: str, path: Path, faults: Diagnostics) -> None:
    if not mount.startswith("/") or not is_file_path(mount[1:]) or ":" in mount:
        faults.add(path, f"expected an absolute directory path, such as /data, got {quote(mount)}")
    elif mount.split("/")[1] in RESERVED_DIRECTORIES:
        faults.add(path, f"the mount path {mount} is reserved: choose another path, such as /data")
