"""A relative `checkpoint.path` in a working directory that is new for each attempt, on the local runtime."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from support.e2e.checkpoint_scenario import WAIT_S, Case, check_checkpoint_paths, pairwise_cases
from support.e2e.harness import RealDaemon

import ffd

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    started = RealDaemon(tmp_path_factory.mktemp("s"), "--pretend", "2x2:H100")
    anyio.run(started.start)
    yield started
    started.stop()


@pytest.mark.safety
def test_gang_resumes_from_its_own_files_and_stores_them(daemon: RealDaemon, tmp_path: Path) -> None:
    cases = [Case(True, "a/out/step", "a/out/sub/f", "a", 2)]
    check_checkpoint_paths(ffd.connect(daemon.address), tmp_path / "project", cases)


@pytest.mark.safety
@pytest.mark.full
@pytest.mark.timeout(400)
def test_every_pair_of_equal_and_nested_paths(daemon: RealDaemon, tmp_path: Path) -> None:
    check_checkpoint_paths(ffd.connect(daemon.address), tmp_path / "project", pairwise_cases())


@pytest.mark.safety
def test_program_may_replace_or_move_the_directory_itself(daemon: RealDaemon, tmp_path: Path) -> None:
    swap = """
        step=$(cat out/step); mkdir new; echo $((step + 10)) >new/step; touch new/$FFD_ATTEMPT
        rm -rf out; mv new out; test $FFD_ATTEMPT = 3
    """
    move = "echo >out/$FFD_RANK; mkdir r; mv out r/model"
    stored = {path: {"m": {"path": path, "store": True}} for path in ("out", "r")}
    tasks = {
        "swap": {"run": swap, "artifacts": stored["out"], "retry": {"max": 2, "backoff": "1ms"}},
        "move": {"run": move, "artifacts": stored["r"]},
        "gang": {"run": move, "artifacts": stored["r"], "gang": 2},
    }
    tasks = {name: {"checkpoint": {"path": "out"}, **task} for name, task in tasks.items()}
    tasks["check"] = {
        "inputs": {name: f"${{{{ tasks.{name}.artifacts.m.uri }}}}" for name in tasks},
        "run": 'test "$(cat swap/step)" = 130; ls move/model/0 move/model/step gang/model/0 gang/model/1',
    }
    (tmp_path / "out").mkdir()
    (tmp_path / "out/step").write_text("100")
    (tmp_path / "flow.json").write_text(json.dumps({"code": {"include": ["/out/"]}, "tasks": tasks}))
    ffd.connect(daemon.address).submit(tmp_path / "flow.json").wait(WAIT_S, check=True)


@pytest.mark.full
def test_restart_that_loses_progress_has_a_warning(daemon: RealDaemon, tmp_path: Path) -> None:
    cases = {  # name -> `checkpoint`, what the first attempt does, and part of the warning
        "no_path": (True, "echo >state.json", "wrote state.json, which the next attempt does not get; set"),
        "undeclared": (False, "mkdir out; echo >out/ckpt.pt", "wrote out/ckpt.pt"),
        "wrong_path": ({"path": "other"}, "mkdir checkpoint-5; echo >checkpoint-5/a", "wrote checkpoint-5/a"),
        "replaced": ({"path": "out"}, "mv out old; mkdir out; echo >out/a", "it replaced out itself"),
        "saved": ({"path": "out"}, "echo >out/a; echo >best.pt", ""),
        "by_variable": (True, "echo >$FFD_CHECKPOINT_DIR/a; echo >b", ""),
        "only_logs": (True, "echo >train.log", ""),
        "not_training": (False, "echo >table.csv", ""),
    }
    script = "if [ $FFD_ATTEMPT = 1 ]; then {}; exit 1; fi"
    tasks = {name: {"checkpoint": case[0], "run": script.format(case[1])} for name, case in cases.items()}
    tasks["saved"]["artifacts"] = {"plain": {"path": "out/a"}, "stored": {"path": "out", "store": True}}
    (tmp_path / "start.pt").write_text("part of the snapshot")
    defaults = {"retry": {"max": 1, "backoff": "1ms"}}
    (tmp_path / "flow.json").write_text(json.dumps({"code": ".", "defaults": defaults, "tasks": tasks}))
    run = ffd.connect(daemon.address).submit(tmp_path / "flow.json").wait(WAIT_S, check=True)
    command = [sys.executable, "-m", "ffd.cli.main", "describe", run.handle, "--address", daemon.address]
    described = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    lines = described.partition("\nWarnings\n")[2].partition("\n\n")[0].splitlines()
    warnings = dict(line.strip().split(": ", 1) for line in lines)
    assert warnings.keys() == {name for name, case in cases.items() if case[2]}, described
    assert all(cases[name][2] in warning for name, warning in warnings.items()), warnings
