"""A stop finds a program's processes, and none of ffd's older helpers, wherever the kernel's PIDs wrap around."""

import io

import pytest

from ffd.portable import process_tree

FIRST_REUSED_PID = 300
PARENTS = {"wrapper": "wrapper", "helper": "wrapper", "shell": "wrapper", "train": "shell", "worker": "train"}


@pytest.mark.parametrize("pid_max", [32768, 4194304])
@pytest.mark.parametrize("ticks_apart", [0, 1])
@pytest.mark.parametrize("before_wrap", range(len(PARENTS)))
def test_a_program_is_found_whole(pid_max: int, ticks_apart: int, before_wrap: int, monkeypatch) -> None:
    numbers = [*range(pid_max - before_wrap, pid_max), *range(FIRST_REUSED_PID, FIRST_REUSED_PID + len(PARENTS))]
    pids = dict(zip(PARENTS, numbers, strict=False))
    files = {}
    for index, (name, parent) in enumerate(PARENTS.items()):
        fields = ["S", str(pids[parent]), *["0"] * 50]
        fields[19] = str(index * ticks_apart)  # the start time
        files[f"/proc/{pids[name]}/stat"] = f"{pids[name]} ({name}) {' '.join(fields)}".encode()
    monkeypatch.setattr(process_tree, "open", lambda path, _: io.BytesIO(files[path]), raising=False)
    monkeypatch.setattr(process_tree, "all_pids", lambda: sorted(pids.values()))

    found = process_tree.ProgramProcesses(pids["shell"]).find()

    assert {process.name for process in found} == {b"shell", b"train", b"worker"}
