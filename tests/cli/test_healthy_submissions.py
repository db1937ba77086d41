"""A healthy submission prints at most one note, hint or warning, on a daemon of one's own and on a team's."""

import re
import shlex
import subprocess
from collections.abc import Iterator

import pytest
from support.doc_pages import PageRunner
from support.servers.lifecycle import free_ports

from ffd.plugins.auth.tokens import add_token

pytestmark = [pytest.mark.process, pytest.mark.slow]

FILES = {
    "train.py": "import sys; print('loss 0.5')",
    "job.sh": "set -e\npython3 train.py &\nwait\n",
    "gang.yaml": "code: .\ntasks: {t: {gang: 2, resources: {gpus: 8}, checkpoint: {}, run: python3 train.py}}",
    "flow.yaml": """
code: .
params: {lr: 0.10, prompt: a b}
tasks:
  prepare: {cache: true, run: python3 train.py}
  train: {needs: [prepare], foreach: [1, 2], run: 'python3 train.py ${{ params.prompt }} ${{ params.lr }}'}
""",
}
SUBMISSIONS = (
    "submit --name first -- python3 train.py",
    "submit --gpus 1 --code . -- bash job.sh",
    "submit --no-code -- hostname",
    "submit --nodes 2 --gpus 8 --checkpoint out -- python3 train.py",
    "submit --checkpoint out --timeout 4h -- python3 train.py",
    "submit --sweep lr=1,2 --regex 'loss (?P<loss>.+)' --minimize loss -- python3 train.py {lr}",
    "submit --dry-run --gpus 8 -- python3 train.py",
    "submit gang.yaml",
    "submit --from gang",
    "submit flow.yaml",
    "schedule set nightly flow.yaml --cron @daily",
    "schedule run nightly",
)
# These lines say what was submitted, and where to see it. Every other line counts as a note.
FACTS = re.compile(
    r"code snapshot \w+: .*|.* is valid; nothing was submitted|to compare the trials: .*"
    r"|repeat of .*|  (keeps|changes): .*"
)


@pytest.fixture(params=["own", "team"])
def user(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PageRunner]:
    runner = PageRunner(tmp_path_factory.mktemp("notes"))
    work = runner.home / "work"
    for name, text in FILES.items():
        (work / name).write_text(text)
    subprocess.run(["git", "init", "-q"], cwd=work, check=True)
    words = ["daemon", "run", "--pretend", "2x8:H100"]
    if request.param == "own":
        runner._start(words)
    else:
        address = f"grpc://127.0.0.1:{free_ports(1)[0]}"
        token = add_token(runner.home / "tokens.toml", "researcher", ["*"], False)
        (runner.home / "ffd.toml").write_text(f'[daemon]\ntokens_file = "{runner.home}/tokens.toml"\n')
        runner._start([*words, "--config", str(runner.home / "ffd.toml"), "--listen", address])
        runner.environment |= {"FFD_ADDRESS": address, "FFD_TOKEN": token}
    yield runner
    runner.close()


def notes_of(user: PageRunner, command: str) -> list[str]:
    result = subprocess.run(
        ["ffd", *shlex.split(command)],
        cwd=user.home / "work",
        env=user.environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return [line for line in result.stderr.splitlines() if not FACTS.fullmatch(line)]


@pytest.mark.ci_cases(1)
def test_a_healthy_submission_prints_at_most_one_note_and_no_warning(user: PageRunner) -> None:
    for command in SUBMISSIONS:
        notes = notes_of(user, command)
        assert len(notes) <= 1 and not any(note.startswith("warning") for note in notes), (command, notes)


@pytest.mark.full
@pytest.mark.parametrize("user", ["own"], indirect=True)
def test_a_dry_run_and_a_schedule_say_that_no_node_fits(user: PageRunner) -> None:
    (user.home / "work/big.yaml").write_text("project: new\ntasks: {t: {resources: {gpus: 16}, run: hostname}}")
    for command in ("submit --dry-run --gpus 16 -- hostname", "schedule set big big.yaml --cron @daily"):
        [note] = notes_of(user, command)
        assert re.match(r"warning: task \w+ will never run here: ", note)


@pytest.mark.full
@pytest.mark.parametrize("user", ["team"], indirect=True)
def test_a_remote_user_gets_advice_that_they_can_follow(user: PageRunner) -> None:
    (user.home / "work/key.yaml").write_text("tasks: {t: {secrets: {KEY: default.wandb/key}, run: hostname}}")
    [note] = notes_of(user, "submit --dry-run key.yaml")
    assert "ffd secret set default.wandb/key" in note and "write" not in note

    user._ffd("run", "--name", "a", "--", "python3", "-c", "import absent")
    assert "installed no packages" in user._ffd("why", "a").stdout
    user._ffd("submit", "--name", "b", "--", "touch", "model")
    user._ffd("wait", "b")
    assert "to get its files: ffd artifact get b.1/main files" in user._ffd("describe", "b").stdout
