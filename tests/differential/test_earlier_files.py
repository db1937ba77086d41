"""Test on a real daemon that a directory artifact is left as in a terminal, and that stale files are never silent."""

import random
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.differential.project_directory import Directory
from support.differential.workflow_runner import Runner

pytestmark = [pytest.mark.slow, pytest.mark.safety]

DATA = "${{ params.data }}"
SHARDS = f'mkdir -p s/deep; for i in $(seq {DATA}); do echo {DATA} > s/deep/$i; echo > "s/$i \'x"; done'
RESUME = f"mkdir -p s; n=$(ls s | wc -l); echo $n >> resumed; for e in $(seq $((n + 1)) {DATA}); do echo > s/$e; done"
SCORE = f"mkdir -p s; echo {DATA} > s/{DATA}.txt"
# These programs keep earlier files on purpose, whatever the order of their parameters.
HEALTHY = {
    "resumes by listing": RESUME,
    "collects": SCORE,
    "collects beside a summary": f"{SCORE}; echo {DATA} > s/last-arguments",
    "skips finished files": f"mkdir -p s; for i in $(seq {DATA}); do [ -e s/$i ] || echo {DATA} > s/$i; done",
    "resumes by reading": f"mkdir -p s; echo {DATA} > s/config; n=$(cat s/last || echo 0); "
    f"echo $((n + {DATA})) > s/tmp; mv s/tmp s/last; [ -e s/best ] || cp s/last s/best",
    "lists before its summary": f"mkdir -p s; ls s | grep -q done || echo > s/done; echo {DATA} > s/summary",
    "empties the directory": f"rm -rf s; {SHARDS}",
}
CLEAN, DOUBTED, STALE = "clean", "doubted", "stale"


@pytest.fixture
def here(runner: Runner, tmp_path: Path) -> Directory:
    (tmp_path / "project").mkdir()
    return Directory(runner, tmp_path / "project")


def task(script: str, store: bool = False, **fields: Any) -> dict[str, Any]:
    return {"run": script, "artifacts": {"s": {"path": "s", "store": store}}, **fields}


def texts(directory: Path) -> dict[str, str]:
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


def verdict(here: Directory, data: object, **tasks: Any) -> str:
    """Run a workflow, and return what ffd made of the artifact of its task `make`."""
    workflow = here.submit(str(data), **tasks)
    results = here.runner.results(workflow)
    if results.state != "succeeded":
        assert "artifact s mixes two runs" in results.causes["make"], results.causes
        return STALE
    kinds = {doubt.kind for doubt in here.runner.portal.call(here.runner.client.get, workflow).doubts}
    assert kinds <= {"artifact"}
    return DOUBTED if kinds else CLEAN


def write(here: Directory, files: dict[str, str]) -> None:
    for name, text in files.items():
        (here.path / name).parent.mkdir(parents=True, exist_ok=True)
        (here.path / name).write_text(text)


@pytest.mark.ci_cases(7)
@pytest.mark.parametrize("store", [False, True])
@pytest.mark.parametrize("program", HEALTHY)
def test_a_healthy_program_leaves_what_it_does_in_a_terminal(here: Directory, program: str, store: bool) -> None:
    terminal = here.path.with_name("terminal")
    terminal.mkdir()
    for value in (3, 5, 2, 3):
        subprocess.run(["bash", "-ec", HEALTHY[program].replace(DATA, str(value))], cwd=terminal, check=True)
        assert verdict(here, value, make=task(HEALTHY[program], store)) != STALE
        assert texts(here.path) == texts(terminal)


def test_the_next_task_gets_the_whole_collection(here: Directory) -> None:
    table = {"run": 'cat "${{ tasks.make.artifacts.s.uri }}"/* > table'}
    assert [verdict(here, model, make=task(SCORE), table=table) for model in "abc"] == [CLEAN, DOUBTED, DOUBTED]
    assert (here.path / "table").read_text() == "a\nb\nc\n"


@pytest.mark.parametrize("store", [False, True])
def test_no_copy_of_a_replaced_file_is_kept(here: Directory, store: bool) -> None:
    make = task(f"mkdir -p s; echo {DATA} > s/model; echo {DATA} > s/date", store)
    assert [verdict(here, night, make=make) for night in range(3)] == [CLEAN] * 3
    assert texts(here.path) == {"s/model": "2\n", "s/date": "2\n"}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("store", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_a_run_fails_exactly_if_it_leaves_stale_shards(here: Directory, seed: int, store: bool) -> None:
    rng = random.Random(seed)
    mine = {"s/notes": "mine", "s/deep/.keep": ""} if seed < 2 else {}
    write(here, mine)
    make = task(f"{SHARDS}; echo > s/$FFD_RUN.log; ls s", store)
    most = 0
    for count in rng.choices(range(1, 5), k=5):
        most = max(most, count)
        assert verdict(here, count, make=make) == (STALE if count < most else CLEAN)
        assert len(list(here.path.glob("s/deep/[1-9]"))) == most
    assert mine.items() <= texts(here.path).items()


@pytest.mark.parametrize("store", [False, True])
def test_a_gang_fails_with_the_stale_shards_of_any_rank(here: Directory, store: bool) -> None:
    script = f"mkdir -p s; for i in $(seq $((FFD_RANK ? {DATA} : 1))); do echo > s/$FFD_RANK-$i; done"
    make = task(script, store, gang=2)
    assert [verdict(here, count, make=make) for count in (3, 1)] == [CLEAN, STALE]


@pytest.mark.parametrize("remedy", ["delete", "accept"])
def test_no_task_gets_stale_shards_until_the_user_decides(here: Directory, remedy: str) -> None:
    read = {"run": 'ls "${{ tasks.make.artifacts.s.uri }}/deep" | wc -l >> counts'}
    assert [verdict(here, count, make=task(SHARDS), read=read) for count in (4, 2, 2)] == [CLEAN, STALE, STALE]
    if remedy == "delete":
        shutil.rmtree(here.path / "s")
    workflow = here.submit("2", make=task(SHARDS, accept_doubts=["artifact"] if remedy == "accept" else []), read=read)
    assert here.runner.results(workflow).state == "succeeded"
    assert not any(page.warning for page in here.runner.portal.call(here.runner.client.tasks, workflow))
    assert (here.path / "counts").read_text().split() == ["4", "2" if remedy == "delete" else "4"]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("fewer", ["ab", "a"])
@pytest.mark.parametrize("max_parallel", [1, 4])
def test_a_fan_out_fails_with_the_files_of_items_that_it_no_longer_has(
    here: Directory, max_parallel: int, fewer: str
) -> None:
    write(here, {"s/notes": "mine"})
    make = task("echo $FFD_RUN > s/${{ item }}", max_parallel=max_parallel)
    found = [verdict(here, 0, make=make | {"foreach": list(items)}) for items in ("abc", "abcd", "abcd", fewer)]
    assert found == [CLEAN, CLEAN, CLEAN, STALE]


def test_items_that_skip_their_files_are_doubted_only_after_other_work(here: Directory) -> None:
    make = task(f"mkdir -p s; [ -e s/${{{{ item }}}} ] || echo {DATA} > s/${{{{ item }}}}", foreach=list("abc"))
    assert [verdict(here, value, make=make) for value in (1, 1, 2)] == [CLEAN, CLEAN, DOUBTED]


def test_items_with_their_own_directories_are_compared_separately(here: Directory) -> None:
    make = {"run": "mkdir -p s-${{ item }}; echo > s-${{ item }}/f", "artifacts": {"s": {"path": "s-${{ item }}"}}}
    assert [verdict(here, 0, make=make | {"foreach": list(items)}) for items in ("abc", "ab")] == [CLEAN, CLEAN]


def test_two_tasks_that_fill_one_directory_answer_only_for_their_own_files(here: Directory) -> None:
    first = task("mkdir -p s; for i in a b; do echo $FFD_RUN > s/$i; done")
    make = task(SHARDS, needs=["first"])
    assert [verdict(here, count, first=first, make=make) for count in (2, 3, 1)] == [CLEAN, CLEAN, STALE]


def test_a_checkpoint_directory_may_have_any_files(here: Directory) -> None:
    make = task(SHARDS, checkpoint={"path": "s"})
    assert [verdict(here, count, make=make) for count in (3, 1)] == [CLEAN, CLEAN]


def test_a_file_that_the_user_has_edited_is_not_stale(here: Directory) -> None:
    verdict(here, 2, make=task(SHARDS))
    write(here, {"s/deep/2": "corrected", "s/2 'x": "corrected"})
    assert verdict(here, 1, make=task(SHARDS)) == CLEAN


SHARD_PY = """
import os, sys, sizes
count = 4 - sizes.LESS - int(open("conf.yaml").read()) - int(open(sys.argv[1]).read())
os.makedirs("s", exist_ok=True)
for number in range(count):
    if sys.argv[3] == "all" or not os.path.exists(f"s/{number}"):
        open(f"s/{number}", "w").write(os.environ["FFD_RUN"])
print(os.environ["FFD_RUN"], file=open(sys.argv[2], "a"))
"""
PROJECT = {"shard.py": SHARD_PY, "sizes.py": "LESS = 0", "conf.yaml": "0", "my n.csv": "0", "run.log": ""}
UNUSED = {"plot.py": "", "other.yaml": "", "notes.txt": ""}
EDITS = {"shard.py": SHARD_PY.replace("4 -", "2 -"), "my n.csv": "2", "sizes.py": "LESS = 1 + 1", "conf.yaml": "2"}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(("writes", "expected"), [("all", STALE), ("missing", DOUBTED)])
@pytest.mark.parametrize(("name", "store"), [*zip(EDITS, (False, True, False, True), strict=True)])
def test_only_an_edit_of_a_file_that_the_task_uses_is_other_work(
    here: Directory, name: str, store: bool, writes: str, expected: str
) -> None:
    make = task(f"{sys.executable} shard.py 'my n.csv' run.log {writes}", store)
    write(here, PROJECT | UNUSED)
    assert verdict(here, 0, make=make) == CLEAN
    write(here, PROJECT | dict.fromkeys([*UNUSED, "run.log"], "# edited"))
    assert verdict(here, 0, make=make) == CLEAN
    write(here, {name: EDITS[name]})
    assert verdict(here, 0, make=make) == expected


@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
def test_make_rebuilds_what_it_would_in_a_terminal(here: Directory) -> None:
    makefile = "all: s/a s/b s/c\n\tcat a.txt\ns/%: %.txt\n\tmkdir -p s; echo $$FFD_RUN > $@\n"
    write(here, {"Makefile": makefile, "a.txt": "", "b.txt": "", "c.txt": ""})
    for edits in ({}, {"a.txt": "1", "b.txt": "1"}, {"a.txt": "2", "Makefile": f"{makefile}# edited"}):
        write(here, edits)
        assert verdict(here, 0, make=task("make")) != STALE
    assert texts(here.path / "s") == {"a": "w.3\n", "b": "w.2\n", "c": "w.1\n"}
