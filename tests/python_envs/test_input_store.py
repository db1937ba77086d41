"""The store of read-only inputs, with real processes that are killed and files that are changed."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from ffd.runner.inputs.input_store import Entry

pytestmark = [pytest.mark.process, pytest.mark.safety, pytest.mark.slow]

TASK = """
import os, sys
from pathlib import Path
from ffd.runner.inputs.input_store import InputStore
root, project, mode = sys.argv[1:]

def fetch(path):
    with open(f"{root}/fetches", "a") as log:
        log.write("x")
    os.mkdir(path)
    Path(path, "a").write_text("good")
    if mode == "hang":
        input("fetching\\n")
    Path(path, "b").write_text("good")

input(InputStore(root, 100).provide(project, "key", fetch, lambda: print("waiting")).content + "\\n")
"""
INTACT = {"a": "good", "b": "good"}
# A shell command -> the change that a running task notices.
CHANGES = {
    "chmod u+w a; printf evil >a": "/a",
    "rm -f b": "/b",
    "mkdir c": "/c",
    'rm -rf "$PWD"': "",
    "chmod u+w a; touch -r a ../time; printf evil >a; touch -r ../time a": None,
}


@contextmanager
def task(root: Path, project: str = "p", mode: str = "") -> Iterator[subprocess.Popen]:
    command = [sys.executable, "-uc", TASK, root, project, mode]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def line(process: subprocess.Popen) -> str:
    return process.stdout.readline().strip()


def files(content: str) -> dict[str, str]:
    return {path.name: path.read_text() for path in Path(content).iterdir()}


def test_one_of_the_waiting_tasks_repeats_a_cut_download(tmp_path: Path) -> None:
    with ExitStack() as stack:
        with task(tmp_path, mode="hang") as first:
            assert line(first) == "fetching"
            others = [stack.enter_context(task(tmp_path)) for _ in range(3)]
            assert set(map(line, others)) == {"waiting"}
        [content] = set(map(line, others))
    assert files(content) == INTACT
    assert (tmp_path / "fetches").read_text() == "xx"


@pytest.mark.parametrize("is_in_use", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_changed_entry_reaches_no_later_task(tmp_path: Path, change: str, is_in_use: bool) -> None:
    with task(tmp_path) as first:
        entry = Entry.scan(line(first))
        subprocess.run(["sh", "-ec", change], cwd=entry.content, check=True)
        assert entry.changed_file() == CHANGES[change]
        if not is_in_use:
            first.kill()
            first.wait()
        with task(tmp_path) as later:
            content = line(later)
    assert files(content) == INTACT
    assert (content != entry.content) == is_in_use


def test_bytecode_is_no_change(tmp_path: Path) -> None:
    before = Entry.scan(str(tmp_path))
    (tmp_path / "__pycache__").mkdir()
    assert Entry.scan(str(tmp_path)) == before


def test_only_unused_entries_are_evicted_in_any_project(tmp_path: Path) -> None:
    with task(tmp_path, "busy") as busy:
        contents = [line(busy)]
        for project in ("ended", "new"):
            with task(tmp_path, project) as other:
                contents.append(line(other))
        assert list(map(os.path.exists, contents)) == [True, False, True]
