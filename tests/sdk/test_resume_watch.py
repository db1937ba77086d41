"""Test which programs count as starting over, although they have a checkpoint."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from ffd.portable.inotify import Inotify
from ffd.runner.resume_watch import ResumeWatch

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="uses inotify")]

SAVE = "echo 7 > last.pt"
MAP = "import mmap; file = open('last.pt', 'r+b'); mmap.mmap(file.fileno(), 0)[0] += 1"
FAULTY = {
    "in place": SAVE,
    "atomically": "echo 7 > last.tmp; mv last.tmp last.pt",
    "after a listing": f"ls . steps; {SAVE}",
    "some of the steps": "echo 1 > steps/1.pt",
    "with logs": f"echo more >> train.log; echo > events.out.tfevents.2; mkdir -p wandb/run-2; {SAVE}",
}
HEALTHY = {
    "reads": f"cat last.pt; {SAVE}",
    "reads another file": f"cat train.log; {SAVE}",
    "writes one file before it reads another": f"{SAVE}; cat steps/2.pt",
    "reads after a rename": f"mv last.pt old; cat old; rm old; {SAVE}",
    "reads through a link": f"cat linked/state; {SAVE}",
    "reads through a hard link": f"cat ../hard; {SAVE}",
    "maps a file": f'{sys.executable} -c "{MAP}"; echo 1 > steps/1.pt',
    "lists the steps": f"echo 3 > steps/3.pt; {SAVE}",
    "leaves a hidden marker": f"touch .done-3; {SAVE}",
    "leaves a directory as a marker": f"mkdir done-3; {SAVE}",
    "removes a marker": f"rm steps/1.pt; {SAVE}",
    "appends after a look at the size": "echo 8 >> last.pt",
    "replaces an outdated file, as make does": f"echo 1 > outdated.bin; {SAVE}",
    "only marks a file as done": f"chmod +x steps/1.pt; {SAVE}",
    "saves nothing": "echo more >> train.log",
}


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    for name in ("out/last.pt", "out/steps/1.pt", "out/steps/2.pt", "out/train.log", "out/outdated.bin", "far/state"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("7\n")
    os.utime(tmp_path / "out/outdated.bin", (0, time.time() - 3600))
    (tmp_path / "out/linked").symlink_to(tmp_path / "far")
    (tmp_path / "hard").hardlink_to(tmp_path / "out/steps/2.pt")
    time.sleep(0.02)  # File times advance in ticks.
    return tmp_path / "out"


@pytest.mark.parametrize("name", [*FAULTY, *HEALTHY])
def test_only_a_program_that_ignores_its_checkpoint_starts_over(directory: Path, name: str) -> None:
    watch = ResumeWatch(str(directory), timeout_s=60)
    subprocess.run(["sh", "-ec", (FAULTY | HEALTHY)[name]], cwd=directory, check=True, capture_output=True)
    assert watch.has_started_over() == (name in FAULTY)


def test_a_file_that_another_machine_replaces_does_not_count(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Inotify, "events", lambda self: iter(()))
    watch = ResumeWatch(str(directory), timeout_s=60)
    (directory / "last.pt").write_text("8\n")
    assert not watch.has_started_over()
