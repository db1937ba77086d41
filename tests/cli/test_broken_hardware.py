"""Test with real tasks that a sweep names a broken GPU, and that the guide's node check replaces a broken node."""

import json
import re
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.doc_pages import ROOT, PageRunner

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
def user(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageRunner]:
    runner = PageRunner(tmp_path_factory.mktemp("hw"))
    yield runner
    runner.close()


def guide_example(language: str) -> str:
    section = (ROOT / "docs/how-to/long-runs.md").read_text().partition("## Lose less time")[2]
    return textwrap.dedent(re.findall(rf"```{language}\n(.*?) *```", section, re.DOTALL)[0])


@pytest.mark.full
def test_a_sweep_survives_a_broken_gpu(user: PageRunner) -> None:
    # The healthy trials run until the broken GPU has failed three, and a moment longer.
    script = f"""case $CUDA_VISIBLE_DEVICES in *2) sleep 1; echo >> {user.home}/failed; exit 1;; esac
until [ "$(cat {user.home}/failed | wc -l)" -ge 3 ]; do sleep 0.2; done; sleep 3"""
    (user.home / "work/fit.sh").write_text(script)
    sweep = ("--sweep", "seed=1,2,3,4,5,6,7,8,9")
    output = user._ffd("run", "--pretend", "1x4:H100", "--gpus", "1", *sweep, "--", "sh", "fit.sh", "{seed}").stdout
    assert (user.home / "failed").read_text().count("\n") == 3, output
    assert "9 succeeded" in output and "warning" not in output, output


def fake_tools(directory: Path, **scripts: str) -> Path:
    """Create `dcgmi` and `ibstat`, which run their entry of `scripts` and then report a healthy node."""
    directory.mkdir()
    for name in ("dcgmi", "ibstat"):
        (directory / name).write_text(f"#!/bin/sh\n{scripts.get(name, '')}\necho 'State: Active'\n")
        (directory / name).chmod(0o755)
    return directory


@pytest.mark.parametrize(
    ("tool", "script", "is_blamed"),
    [
        ("dcgmi", "exit 205", True),
        ("dcgmi", "exit 226", True),
        ("dcgmi", "exit 127", False),
        ("dcgmi", "exit 255", False),
        ("ibstat", "[ $1 = mlx5_1 ] && echo 'State: Down' && exit", True),
        ("ibstat", "exit 127", False),
    ],
)
def test_the_guides_check_blames_a_node_only_if_it_ran(tmp_path: Path, tool: str, script: str, is_blamed: bool) -> None:
    tools = fake_tools(tmp_path / "bin", **{tool: script})
    check = f"PATH={tools}:$PATH\n{guide_example('sh')}"
    result = subprocess.run(["sh", "-ec", check], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert ("node check failed" in result.stdout) == is_blamed


@pytest.mark.full
@pytest.mark.parametrize(("tool", "fault"), [("dcgmi", "exit 226"), ("ibstat", "echo 'State: Down' && exit")])
def test_a_node_that_fails_the_guides_check_is_replaced_without_a_retry(
    user: PageRunner, tool: str, fault: str
) -> None:
    tools = fake_tools(user.home / "bin", **{tool: f'[ "$FFD_ATTEMPT:$FFD_RANK" = 1:1 ] && {fault}'})
    (user.home / "ffd.toml").write_text(guide_example("toml"))
    train = {"gang": 2, "resources": {"gpus": 1}, "run": f"PATH={tools}:$PATH\n{guide_example('sh')}echo trained"}
    (user.home / "work/llm.json").write_text(json.dumps({"name": "llm", "tasks": {"train": train}}))

    user.run(f"```console\n$ ffd daemon run --pretend 3x1:H100 --config {user.home}/ffd.toml &\n```")
    result = user._ffd("run", "llm.json")
    assert result.returncode == 0, result.stdout
    (item,) = json.loads(user._ffd("describe", "llm/train", "-o", "json").stdout)["items"]
    failed, succeeded = item["attempts"]
    assert failed["cause"]["kind"] == "gpu-error"
    assert failed["cause"]["node"] not in succeeded["nodes"]
