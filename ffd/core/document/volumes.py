"""`storage` and `volumes`: data that outlives tasks, by the names that the cluster has for it.

Who may use which of them is not known here: that is checked when a workflow is submitted (`api/rights.py`).
Called by `tasks.py` and `compile.py`.
"""

from __future__ import annotations

import re

from msgspec import UNSET

from ffd.core.document.diagnostics import Faults, Path, quote
from ffd.core.document.raw import RawVolume
from ffd.core.document.scalars import is_file_path
from ffd.core.spec import Volume

CLAIM = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
TAKEN = ("ffd", "proc", "sys", "dev")  # first names below / that belong to ffd and to Linux


def read_volume(raw: RawVolume, path: Path, faults: Faults) -> Volume:
    if not CLAIM.fullmatch(raw.claim):
        hint = "paths of the machine cannot be named: its operator makes a claim for them" if "/" in raw.claim else ""
        message = f"expected the name of a volume claim, such as datasets, got {quote(raw.claim)}"
        faults.add((*path, "claim"), message, hint=hint)
    _check_mount(raw.mount, (*path, "mount"), faults)
    sub_path = "" if raw.sub_path is UNSET else raw.sub_path
    if raw.sub_path is not UNSET and (not is_file_path(sub_path) or ":" in sub_path):
        message = f"expected a directory inside the volume, such as llm/data, got {quote(sub_path)}"
        faults.add((*path, "sub_path"), message)
    return Volume(raw.claim, raw.mount, sub_path, raw.read_only is True)


def read_volumes(storage: Volume | None, raws: list[RawVolume], path: Path, faults: Faults) -> tuple[Volume, ...]:
    """All volumes of a task, that of the workflow first."""
    found = [] if storage is None else [storage]
    for index, raw in enumerate(raws):
        volume = read_volume(raw, (*path, index), faults)
        if any(one.mount == volume.mount for one in found):
            faults.add((*path, index, "mount"), f"there is another volume at {volume.mount}")
        found.append(volume)
    return tuple(found)


def _check_mount(mount: str, path: Path, faults: Faults) -> None:
    if not mount.startswith("/") or not is_file_path(mount[1:]) or ":" in mount:
        faults.add(path, f"expected the full path of a directory, such as /data, got {quote(mount)}")
    elif mount.split("/")[1] in TAKEN:
        faults.add(path, f"nothing can be mounted at {mount}: choose another path, such as /data")
