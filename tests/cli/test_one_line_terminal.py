"""What a one-line job has, or lacks, of its terminal: `.env` files and GPUs."""

import pytest
from support.doc_pages import PageRunner

from ffd.cli.running.one_line.gpu_note import NOTE

pytestmark = [pytest.mark.process, pytest.mark.slow]
TRIAL = """set -e
. ./.env; . '../a $b/.env.local'
test "$KEY $OTHER" = "key-$((6 * 7)) other" -a ! -e .env.excluded -a ! -e .envs
test "$(find .env -type f -perm 600)"
case $1 in edits) echo KEY=edited > .env ;; fails) exit 1 ;; esac
"""


@pytest.fixture
def user(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("line"))
    yield runner
    runner.close()


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.parametrize("command", [("--", "sh"), ("--launcher", "torchrun", "--")])
def test_trials_get_private_env_files_and_keep_only_those_that_they_change(user, tmp_path, command):
    files = {
        "src/.env": "KEY=key-42\n",
        "a $b/.env.local": "OTHER=other",
        "src/prod[1].env": "API_KEY=key-42\n",
        "src/.env.excluded": "",
        "src/.envs/file": "",
        "src/t.sh": TRIAL,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (user.home / "work").rmdir()
    (user.home / "work").symlink_to(tmp_path / "src")
    (user.home / "torchrun").write_text('#!/bin/sh\nexec sh "$@"')
    (user.home / "torchrun").chmod(0o755)
    user.environment["PATH"] = f"{user.home}:{user.environment['PATH']}"
    options = ("--code", "..", "--exclude", ".env.excluded", "--sweep", "s=reads,edits,fails")
    output = user._ffd("run", "--logs", *options, *command, "t.sh", "{s}", ".env", "prod[1].env").stdout
    assert "reads succeeded" in " ".join(output.split()) and "warning" not in output, output
    assert (tmp_path / "src/.env").read_text() == files["src/.env"]
    state = user.home / "state"
    assert [path.read_text() for path in state.rglob(".env*")] == ["KEY=edited\n"]
    assert not [path for path in state.rglob("*") if path.is_file() and b"key-42" in path.read_bytes()]
    (tmp_path / "src/.env").unlink()
    user._ffd("retry", "t")
    assert "this trial runs without .env" in user._ffd("logs", "t/main[2]").stdout


@pytest.mark.full
def test_only_a_job_that_does_not_mention_gpus_gets_the_note(user):
    user.environment["CUDA_VISIBLE_DEVICES"] = ""
    assert NOTE not in user._ffd("run", "--", "true").stdout
    user._start(["daemon", "run", "--pretend", "1x2:H100"])
    for line, count in {"run --sweep s=1,2": 1, "submit": 1, "run --gpus 0": 0, "run --gpu-type H100": 0}.items():
        result = user._ffd(*line.split(), "--", "echo", "{s}")
        assert (result.returncode, result.stdout.count(NOTE)) == (0, count), result.stdout
