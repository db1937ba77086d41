"""Use ffd as a script does, without a terminal. The rule: each command that ffd suggests works when it is pasted."""

import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from typing import NamedTuple

import pytest
from support.doc_pages import PageRunner
from support.forked_cli import run_ffd
from support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.process]

HINT = re.compile(r"(?:: +|^ +|`)((?:FFD_STATE=\S+ )?ffd [^`;\n]+)", re.MULTILINE)
BROKEN = 'echo "acc $1"; echo model > model.pt; test $1 != 2\n'
FIXED = 'echo "acc $1"; echo model > model.pt\n'
FLOW = """name: job
code: .
ttl: 1d
tasks:
  prepare: {run: sh job.sh 1}
  train: {needs: [prepare], gang: 2, run: sh job.sh 2}
"""
PYTHON_FLOW = """import subprocess
import ffd

@ffd.task
def step(number: int) -> int:
    subprocess.run(["sh", "job.sh", str(number)], check=True)
    return number + 1

@ffd.workflow
def job():
    return step.options(name="second").step(step.step(1))
"""
SWEEP = r"--sweep k=1,2 --regex 'acc (?P<acc>\S+)' -- sh job.sh {k}"


class Script(PageRunner):
    def paste(self, line: str, *codes: int) -> subprocess.CompletedProcess[str]:
        """Run a command line, which may start with a variable. It must exit with one of `codes`, or else with 0."""
        words = shlex.split(line)
        start = words.index("ffd")
        variables = dict(word.split("=", 1) for word in words[:start])
        result = run_ffd(*words[start + 1 :], cwd=self.home / "work", env=self.environment | variables)
        assert result.returncode in (codes or (0,)), f"$ {line}\n{result.stdout}{result.stderr}"
        return result

    def hints(self, line: str, *codes: int) -> list[str]:
        result = self.paste(line, *codes)
        return list(dict.fromkeys(HINT.findall(result.stdout + result.stderr)))

    def write(self, name: str, text: str) -> None:
        (self.home / "work" / name).write_text(text)

    def start_daemon(self) -> None:
        self._start(["daemon", "run"])


@pytest.fixture
def script(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Script]:
    runner = Script(tmp_path_factory.mktemp("script"))
    runner.write("job.sh", BROKEN)
    runner.write("my flow.yaml", FLOW)
    runner.write("flow.py", PYTHON_FLOW)
    yield runner
    runner.close()


class Failure(NamedTuple):
    """A command whose run fails, and the subcommands that ffd must suggest after it."""

    command: str
    suggested: set[str]
    has_daemon: bool = False


FAILURES = {
    "command": Failure("ffd run -- sh job.sh 2", {"logs", "retry"}),
    "sweep": Failure(f"ffd run --state ../other {SWEEP}", {"logs", "retry", "items", "cp"}),
    "file": Failure("ffd run 'my flow.yaml'", {"logs", "retry", "set"}),
    "python": Failure("ffd run flow.py", {"logs", "retry"}, has_daemon=True),
    "submitted-file": Failure("ffd submit --wait 'my flow.yaml'", {"logs", "retry", "set"}, has_daemon=True),
    "submitted-sweep": Failure(f"ffd submit --wait --project lab {SWEEP}", {"retry", "items", "cp"}, has_daemon=True),
}


@pytest.mark.parametrize("failure", FAILURES.values(), ids=FAILURES)
def test_each_hint_after_a_failed_run_works(script: Script, failure: Failure) -> None:
    if failure.has_daemon:
        script.start_daemon()
    hints = script.hints(failure.command, 1)
    assert failure.suggested <= {word for hint in hints for word in hint.split()}, hints
    retries = [hint for hint in hints if " retry " in hint]
    ffd, _, log = next(hint for hint in hints if " logs " in hint).partition(" logs ")
    handle = log.strip("'").partition("/")[0]
    if ffd == "ffd":
        hints += script.hints(f"ffd why {handle}") + script.hints(f"ffd describe {handle}")

    script.write("job.sh", BROKEN + "# an edit that does not help\n")
    for hint in dict.fromkeys(hints):
        assert "--yes" not in hint
        if " retry " not in hint:
            script.paste(hint)
            continue
        returns_at_once = failure.has_daemon and "--wait" not in hint
        script.paste(hint, 0 if returns_at_once else 1)
        script.paste(f"{ffd} wait {handle}", 1)

    script.write("job.sh", FIXED)
    for hint in script.hints(retries[-1]):
        if " cp " not in hint:  # Its directory exists by now.
            script.paste(hint)
    page = json.loads(script.paste(f"{ffd} wait {handle} -o json").stdout)
    assert (page["state"], page["cause"]) == ("succeeded", None)
    assert page["results"] == ({"result": 3} if "flow.py" in failure.command else {})


def test_a_suggested_retry_discards_no_result(script: Script) -> None:
    (retry,) = (hint for hint in script.hints("ffd run 'my flow.yaml'", 1) if " retry " in hint)
    script.write("job.sh", FIXED)
    unconfirmed = script.paste(retry.replace(" --keep-results", ""), 7).stderr
    assert "1 of 2 tasks would run again" in unconfirmed
    script.write("my flow.yaml", FLOW.replace("job.sh 1", "job.sh 3"))
    assert "would discard the results of prepare" in script.paste(retry, 7).stderr
    assert json.loads(script.paste("ffd get job/prepare -o json").stdout)["state"] == "succeeded"


def test_stdout_has_only_the_json_object(script: Script) -> None:
    failed = json.loads(script.paste("ffd run -o json -- sh job.sh 2", 1).stdout)
    cause = failed["cause"]
    assert (failed["state"], cause["task"], cause["exit_code"], cause["tail"].strip()) == ("failed", "main", 1, "acc 2")
    assert json.loads(script.paste("ffd wait job -o json", 1).stdout)["cause"] == cause  # without a daemon
    for option in ("--logs", "--progress json"):
        assert "also writes to stdout" in script.paste(f"ffd run -o json {option} -- true", 2).stderr

    script.start_daemon()
    script.paste("ffd submit --idempotency-key once --code . -- sleep 600")
    script.write("submit.log", "sleep.1")
    repeated = script.paste("ffd submit --idempotency-key once --code . -- sleep 600", 7).stderr
    assert "which started sleep.1; this request differs in the code snapshot" in repeated
    lines = script.paste("ffd wait job sleep job --timeout 1s -o jsonl", 8).stdout.splitlines()
    assert [(page["handle"], page["ended_at_ms"] > 0) for page in map(json.loads, lines)] == [
        ("job.1", True),
        ("sleep.1", False),
        ("job.1", True),
    ]


def test_retry_waits_for_a_run_that_has_not_ended(script: Script) -> None:
    """Trial 2 fails once. Trial 1 runs until the second attempt of trial 2."""
    second_trial = 'if test $1 = 2; then mkdir "$2/failed" && exit 1; touch "$2/go"; fi\n'
    script.write("both.sh", second_trial + 'until test -e "$2/go"; do sleep 0.1; done\n')
    script.start_daemon()
    script.paste(f"ffd submit --cpus 0.1 --sweep k=1,2 -- sh both.sh {{k}} {shlex.quote(str(script.home))}")
    eventually(lambda: json.loads(script.paste("ffd get both -o json").stdout)["counts"].get("failed"))
    assert "both.1 succeeded" in script.paste("ffd retry both --wait").stderr


def test_the_total_timeout_stops_a_job_that_restarts(script: Script) -> None:
    job = "--timeout 1h --checkpoint out -- sleep 600"
    assert "add --total-timeout" in script.paste("ffd run --name short --timeout 1h --checkpoint out -- true").stderr
    for text in ("0s", "soon", "''"):
        assert "expected a duration" in script.paste(f"ffd run --total-timeout {text} {job}", 2).stderr
    result = script.paste(f"ffd run -o json --total-timeout 1s {job}", 1)
    assert json.loads(result.stdout)["cause"]["kind"] == "workflow-timeout"
    assert "add --total-timeout" not in result.stderr
    for hint in HINT.findall(result.stderr):
        script.paste(hint, 1 if " retry " in hint else 0)
