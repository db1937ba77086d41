"""Test on a real daemon that a directory artifact has nothing from another run, and that no file is lost for it."""

import random
import shutil
import sys
from pathlib import Path
from typing import Any

import pytest
from support.differential.project_directory import Directory
from support.differential.workflow_runner import Runner

pytestmark = [pytest.mark.slow, pytest.mark.safety]

SHARDS = 'mkdir -p s/deep; for i in $(seq ${{ params.data }}); do echo $FFD_RUN > s/deep/$i; echo > "s/$i \'x"; done'
BUILD = "mkdir -p s; for i in $(seq ${{ params.data }}); do [ -e s/$i ] || { echo > s/$i; echo $i >> built; }; done"


@pytest.fixture
def here(runner: Runner, tmp_path: Path) -> Directory:
    return Directory(runner, tmp_path)


def task(script: str, store: bool = False, **fields: Any) -> dict[str, Any]:
    return {"run": script, "artifacts": {"s": {"path": "s", "store": store}}, **fields}


def files(directory: Path) -> set[str]:
    return {str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()}


def shards(count: int) -> set[str]:
    return {name for number in range(1, count + 1) for name in (f"deep/{number}", f"{number} 'x")}


def doubts(here: Directory, data: object, **tasks: Any) -> list[str]:
    """Run a workflow that succeeds, and return the kinds of its doubts."""
    workflow = here.submit(str(data), **tasks)
    results = here.runner.results(workflow)
    assert results.state == "succeeded", results.causes
    return [doubt.kind for doubt in here.runner.portal.call(here.runner.client.get, workflow).doubts]


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("store", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_each_run_has_only_its_own_files_and_those_of_the_user(here: Directory, seed: int, store: bool) -> None:
    rng = random.Random(seed)
    mine: set[str] = set()
    counts = rng.sample(range(1, 6), 4)
    for number, count in enumerate(counts):
        if rng.random() < 0.4:
            mine.add(name := rng.choice([f"notes{number}", f"deep/.keep{number}"]))
            (here.path / "s" / name).parent.mkdir(parents=True, exist_ok=True)
            (here.path / "s" / name).write_text("mine")
        assert doubts(here, count, make=task(SHARDS, store, gang=1 + seed % 2)) == []
        assert files(here.path / "s") == shards(count) | mine
    for number, count in enumerate(counts[:-1], 1):
        [aside] = here.path.glob(f".ffd/earlier/w.{number}-*/s")
        assert files(aside) == shards(count)


@pytest.mark.parametrize("path", ["s", "s-${{ item }}"])
def test_items_clear_a_directory_only_if_its_writers_differ(here: Directory, path: str) -> None:
    script = f"mkdir -p {path}; cd {path}; [ -e ${{{{ item }}}} ] || echo $FFD_RUN > ${{{{ item }}}}"
    make = {"run": script, "artifacts": {"s": {"path": path}}}
    for items in ("abcd", "abcd", "ab"):
        assert doubts(here, 0, make=make | {"foreach": list(items)}) == []
    if path == "s":
        assert {name: (here.path / "s" / name).read_text() for name in files(here.path / "s")} == dict.fromkeys(
            "ab", "w.3\n"
        )
    else:
        assert [each.read_text() for each in here.path.glob("s-*/*")] == ["w.1\n"] * 4


def test_an_incremental_build_keeps_its_files_for_the_same_work_or_on_request(here: Directory) -> None:
    assert doubts(here, 2, make=task(BUILD)) == doubts(here, 2, make=task(BUILD)) == []
    assert doubts(here, 3, make=task(BUILD, accept_doubts=["artifact"])) == []
    assert (here.path / "built").read_text().split() == ["1", "2", "3"]
    assert not (here.path / ".ffd").exists()


@pytest.mark.parametrize(("setup", "built"), [("true", 2), ("echo ${{ params.data }}", 4)])
def test_a_parameter_counts_only_if_the_task_or_an_upstream_task_names_it(
    here: Directory, setup: str, built: int
) -> None:
    fetch = task(BUILD.replace("${{ params.data }}", "2"), needs=["setup"])
    for value in (1, 2):
        doubts(here, value, setup={"run": setup}, fetch=fetch)
    assert len((here.path / "built").read_text().split()) == built


def test_two_tasks_that_fill_one_directory_each_move_only_their_own_files(here: Directory) -> None:
    first = task("mkdir -p s; for i in a b; do echo $FFD_RUN > s/$i; done")
    second = task("for i in $(seq ${{ params.data }}); do echo > s/$i; done", needs=["first"])
    for count in (3, 1):
        assert doubts(here, count, first=first, second=second) == []
    assert files(here.path / "s") == {"a", "b", "1"}


@pytest.mark.parametrize("store", [False, True])
@pytest.mark.parametrize("has_own_file", [False, pytest.param(True, marks=pytest.mark.full)])
def test_files_return_if_the_program_writes_nothing(here: Directory, has_own_file: bool, store: bool) -> None:
    if has_own_file:
        (here.path / "s").mkdir()
        (here.path / "s/.gitkeep").touch()
    make = task(f"mkdir -p s/deep; [ -e stamp ] || {{ {SHARDS}; }}; touch stamp", store)
    assert (doubts(here, 3, make=make), doubts(here, 2, make=make)) == ([], ["artifact"])
    assert files(here.path / "s") - {".gitkeep"} == shards(3)
    assert not list(here.path.glob(".ffd/earlier/w*"))


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    "fields",
    [
        {"checkpoint": {"path": "s/deep"}},
        {"run": f"cat s/index; {SHARDS}"},
        {"run": f"[ -e s ] || ln -s data s; {SHARDS}"},
        {"run": f"{SHARDS}; cd s; echo $FFD_RUN >> index"},
        {"checkpoint": {"path": "s"}},
    ],
)
def test_checkpoints_inputs_and_the_users_files_stay(here: Directory, fields: dict[str, Any]) -> None:
    mine = here.path / ("data" if "ln -s" in str(fields) else "s")
    mine.mkdir()
    (mine / "index").write_text("mine\n")
    for count in (3, 1):
        doubts(here, count, make=task(SHARDS) | fields)
    assert files(mine) == shards(3) | {"index"}


def test_an_earlier_result_that_the_command_now_reads_stays(here: Directory) -> None:
    doubts(here, 1, make=task("mkdir -p s; echo 1 > s/model"))
    for count in (2, 3):
        doubts(here, count, make=task("cat s/model > s/tuned-${{ params.data }}"))
    assert (here.path / "s/tuned-3").read_text() == "1\n"


def test_a_file_that_the_user_has_edited_stays(here: Directory) -> None:
    doubts(here, 3, make=task(SHARDS))
    (here.path / "s/deep/3").write_text("corrected by hand")
    doubts(here, 1, make=task(SHARDS))
    assert files(here.path / "s") == shards(1) | {"deep/3"}


SHARD_PY = """
import os, sys, sizes
count = 4 - sizes.LESS - int(open("conf.yaml").read()) - int(open(sys.argv[1]).read())
os.makedirs("s", exist_ok=True)
for number in range(count):
    if not os.path.exists(f"s/{number}"):
        open(f"s/{number}", "w").write(os.environ["FFD_RUN"])
print(os.environ["FFD_RUN"], file=open(sys.argv[2], "a"))
"""
PROJECT = {"shard.py": SHARD_PY, "sizes.py": "LESS = 0", "conf.yaml": "0", "my n.csv": "0", "run.log": ""}
UNUSED = {"plot.py": "", "other.yaml": "", "notes.txt": ""}
EDITS = {"shard.py": SHARD_PY.replace("4 -", "2 -"), "my n.csv": "2", "sizes.py": "LESS = 1 + 1", "conf.yaml": "2"}
SHARD_COMMAND = f"{sys.executable} shard.py 'my n.csv' run.log"


def write(here: Directory, texts: dict[str, str]) -> None:
    for name, text in texts.items():
        (here.path / name).write_text(text)


def writers(here: Directory) -> list[str]:
    return [path.read_text().strip() for path in sorted(here.path.glob("s/*"))]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(("name", "store"), [*zip(EDITS, (False, True, False, True), strict=True)])
def test_only_an_edit_of_a_file_that_the_task_uses_is_other_work(here: Directory, name: str, store: bool) -> None:
    make = task(SHARD_COMMAND, store)
    write(here, PROJECT | UNUSED)
    assert doubts(here, 0, make=make) == []
    write(here, PROJECT | dict.fromkeys([*UNUSED, "run.log"], "# edited"))
    assert doubts(here, 0, make=make) == []
    assert writers(here) == ["w.1"] * 4
    write(here, {name: EDITS[name]})
    assert doubts(here, 0, make=make) == []
    assert writers(here) == ["w.3"] * 2
    [aside] = here.path.glob(".ffd/earlier/w.*")
    assert len(files(aside)) == 4


@pytest.mark.full
@pytest.mark.parametrize("name", ["shard.py", "conf.yaml"])
def test_a_waiting_task_counts_with_its_submitted_text(here: Directory, name: str) -> None:
    write(here, PROJECT)
    first = here.pause_at("make", "0", make=task(SHARD_COMMAND))
    write(here, {name: EDITS[name]})
    here.resume(first, "make")
    assert writers(here) == ["w.1"] * 4
    assert doubts(here, 0, make=task(SHARD_COMMAND)) == []
    assert writers(here) == ["w.2"] * 2


@pytest.mark.full
def test_the_input_of_any_item_counts_for_a_shared_directory(here: Directory) -> None:
    script = "mkdir -p s; for i in $(cat ${{ item }}); do [ -e s/$i ] || echo $FFD_RUN > s/$i; done"
    make = task(script, foreach=["a.txt", "b.txt"])
    for text, expected in (("2 3", ["w.1"] * 3), ("2 3", ["w.1"] * 3), ("2", ["w.3"] * 2)):
        write(here, {"a.txt": "1", "b.txt": text})
        assert doubts(here, 0, make=make) == []
        assert writers(here) == expected


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
def test_make_rebuilds_everything_only_after_an_edit_of_its_makefile(here: Directory) -> None:
    makefile = "all: s/a s/b\n\tcat a.txt\ns/%: %.txt\n\tmkdir -p s; echo $$FFD_RUN > $@\n"
    write(here, {"Makefile": makefile, "a.txt": "", "b.txt": ""})
    doubts(here, 0, make=task("make"))
    write(here, {"a.txt": "edited"})
    doubts(here, 0, make=task("make"))
    assert writers(here) == ["w.2", "w.1"]
    write(here, {"Makefile": makefile.replace(" s/b", "")})
    assert doubts(here, 0, make=task("make")) == []
    assert writers(here) == ["w.3"]


def test_the_files_of_an_unfinished_run_stay(here: Directory) -> None:
    first = here.pause_at("read", "3", make=task(SHARDS), read={"needs": ["make"], "run": "true"})
    assert doubts(here, 1, make=task(SHARDS)) == ["artifact"]
    assert files(here.path / "s") == shards(3)
    here.resume(first, "read")
