"""Which terminal's variables a task gets, and where they are kept meanwhile."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager

import anyio
import pytest
from support.doc_pages import PageRunner
from support.e2e.staging import WAIT_S, daemon
from support.forked_cli import run_ffd
from support.waiting import eventually

from ffd import connect
from ffd.plugins.auth.tokens import add_token

__all__ = ["daemon"]  # a fixture

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.safety]
SHOW = ("--", "sh", "-c", 'echo "saw $TAG,$ONLY_FIRST"; test "$TAG" != bad')
KEY = "key-that-must-stay-private"


@pytest.fixture
def user(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("env"))
    yield runner
    runner.close()


def ffd(user, *words, **variables):
    return run_ffd(*words, cwd=user.home / "work", env=user.environment | variables, merges_stderr=True).stdout


@contextmanager
def first_terminal(user):
    """Run a temporary daemon whose job holds the only GPU until the block ends."""
    work = user.home / "work"
    script = "touch started; until [ -e go ]; do sleep 0.05; done"
    argv = [sys.executable, "-m", "ffd", "run", "--pretend", "1x1:H100", "--gpus", "1", "--", "bash", "-c", script]
    env = user.environment | {"TAG": "first", "ONLY_FIRST": "1", "TZ": "first", "VIRTUAL_ENV": "/first"}
    with subprocess.Popen(argv, cwd=work, env=env, stdin=subprocess.DEVNULL) as process:
        try:
            eventually((work / "started").exists)
            yield process
        finally:
            (work / "go").touch()


def files_with_key(user):
    return [path for path in user.home.rglob("*") if path.is_file() and KEY.encode() in path.read_bytes()]


def test_a_run_and_its_retries_inherit_from_their_own_terminals(user):
    user.environment.pop("VIRTUAL_ENV", None)
    (user.home / "work/w.yaml").write_text("tasks: {t: {run: 'echo saw $TZ,${VIRTUAL_ENV-},${TAG-}'}}")
    with first_terminal(user):
        output = ffd(user, "run", *SHOW, TAG="bad")
        assert "saw bad,\n" in output and "warning" not in output
        for target, tag in (("sh", "third"), ("sh/main", "fourth")):
            ffd(user, "retry", "--yes", target, TAG=tag)
            ffd(user, "wait", "sh")
            assert f"saw {tag},\n" in ffd(user, "logs", "sh")
        assert "saw second,,mine\n" in ffd(user, "run", "w.yaml", TZ="second", TAG="mine")
    assert not list(user.home.glob("state/**/variables/*"))


def test_a_client_for_another_project_sends_the_same_variables(daemon, tmp_path):
    """The dashboard repeats a run through such a client."""

    async def submit():
        async with daemon.client() as client:
            client._submitter_env = lambda: {"TAG": "mine"}
            source = b"tasks: {t: {run: 'test \"$TAG\" = mine'}}"
            return await client.in_project("other").submit(source, base_dir=str(tmp_path))

    assert connect(daemon.address).run(anyio.run(submit).workflow).wait(WAIT_S).state == "succeeded"


@pytest.mark.full
def test_a_retry_in_a_running_sweep_leaves_the_variables_of_all_trials(user):
    with first_terminal(user):
        ffd(user, "submit", "--gpus", "1", "--sweep", "n=0,1,2", *SHOW, "{n}", TAG="sweep")
        for item in (0, 1):
            ffd(user, "cancel", f"sh/main[{item}]")
        assert "only a finished run" in ffd(user, "retry", "sh", "--code", ".", TAG="bad")
        for target in ("sh/main[0]", "sh"):
            assert "main (1 of 3 items)" in ffd(user, "retry", target, TAG="bad")
    user._start(["daemon", "run", "--pretend", "1x1:H100"])
    assert "succeeded" in ffd(user, "wait", "sh")
    assert ffd(user, "logs", "sh").count("saw sweep,\n") == 3


def test_variables_survive_a_crash_in_one_private_file_until_the_run_ends(user):
    with first_terminal(user) as process:
        submit = ("submit", "--idempotency-key", "k", "--gpus", "1", *SHOW)
        assert "CUDA_VISIBLE_DEVICES is ignored" in ffd(user, *submit, TAG="second", KEY=KEY, CUDA_VISIBLE_DEVICES="7")
        ffd(user, *submit, TAG="repeated")
        (path,) = files_with_key(user)
        assert path.stat().st_mode & 0o777 == 0o600
        assert KEY not in ffd(user, "describe", "sh", "--document")
        ffd(user, "cp", f"bash/main:{path}", "copy")
        assert "variables of unfinished runs" in ffd(user, "backup", "create", "backup")
        assert "restored" in ffd(user, "restore", "backup", "--state", "restored")
        assert files_with_key(user) == [path]
        daemon = json.loads(ffd(user, "daemon", "status", "-o", "json"))["pid"]
        os.kill(daemon, signal.SIGSTOP)  # It would otherwise outlive its command for long enough to start the next job.
        process.kill()
        os.kill(daemon, signal.SIGKILL)
    eventually(lambda: "no daemon" in ffd(user, "daemon", "status"))
    path.with_name("999").write_text(KEY)  # of a submission that was never committed
    content = path.read_bytes()
    path.write_bytes(content[:-1])
    user._start(["daemon", "run", "--pretend", "1x1:H100"])
    eventually(lambda: "cannot read the run's variables" in " ".join(ffd(user, "why", "sh").split()))
    path.write_bytes(content)
    ffd(user, "wait", "sh")
    assert "saw second,\n" in ffd(user, "logs", "sh")
    eventually(lambda: not path.exists())
    assert not files_with_key(user)


def start_shared_daemon(user):
    """Start a daemon with tokens, and return the token of an administrator."""
    token = add_token(user.home / "tokens.toml", "colleague", ["*"], True)
    (user.home / "ffd.toml").write_text(f'[daemon]\ntokens_file = "{user.home}/tokens.toml"\n')
    user._start(["daemon", "run", "--config", f"{user.home}/ffd.toml"])
    return token


@pytest.mark.full
def test_a_shared_daemon_keeps_its_variables_and_names_those_that_differ(user):
    user.environment |= {"TAG": "daemon", "ONLY_FIRST": "1"}
    start_shared_daemon(user)
    (user.home / "work/w.yaml").write_text("tasks: {t: {run: 'echo seed ${SEED:-0}'}}")
    output = ffd(user, "run", "w.yaml", SEED="7")
    assert "seed 0\n" in output and "the script reads SEED" in output
    assert "differ" not in ffd(user, "run", "--env", "TAG", *SHOW, TAG="passed", SSH_TTY="/dev/pts/9", PWD="/")
    del user.environment["ONLY_FIRST"]
    output = ffd(user, "run", *SHOW, TAG="mine", KEY=KEY)
    assert "saw daemon,1\n" in output and "differ from yours in KEY, ONLY_FIRST, TAG;" in " ".join(output.split())
    assert KEY not in output and not files_with_key(user)


def test_a_personal_daemon_lays_a_one_line_jobs_variables_over_its_own(user):
    (user.home / "work/w.yaml").write_text("tasks: {t: {inherit_env: true, run: 'echo saw $TAG'}}")
    ffd(user, "daemon", "start", TAG="daemon", ONLY_FIRST="1")
    try:
        output = " ".join(ffd(user, "run", *SHOW, TAG="mine", KEY=KEY).split())
        assert "saw mine,1 " in output and KEY not in output
        assert "only the running daemon has: ONLY_FIRST " in output
        assert "warning" not in ffd(user, "run", *SHOW, TAG="daemon", ONLY_FIRST="1", KEY=KEY)
        assert "saw mine\n" in ffd(user, "run", "w.yaml", TAG="mine")
        eventually(lambda: not files_with_key(user))
    finally:
        ffd(user, "daemon", "stop")


def test_a_retry_does_not_miss_a_key_that_the_run_keeps(user):
    ffd(user, "run", "--env", "MY_API_KEY", *SHOW, TAG="bad", MY_API_KEY=KEY)
    assert "MY_API_KEY" not in ffd(user, "retry", "sh", TAG="good")
    assert "the retry ran without" not in ffd(user, "get", "sh", "-o", "json")


def test_a_retry_names_the_variables_that_differ_and_doubts_a_result_without_one(user):
    ffd(user, "run", *SHOW, TAG="bad", KEY=KEY)
    assert "variables" not in ffd(user, "retry", "--dry-run", "sh", TAG="bad", KEY=KEY)
    output = " ".join(ffd(user, "retry", "sh", TAG="good", NEW="1").split())
    assert "(no longer set: KEY; changed: TAG; new: NEW)" in output and KEY not in output
    assert "the retry ran without KEY" in ffd(user, "get", "sh", "-o", "json")
    ffd(user, "retry", "--yes", "sh/main", TAG="good", NEW="1", KEY=KEY)
    assert "the retry ran without" not in ffd(user, "get", "sh", "-o", "json")


def test_each_kind_of_task_inherits_its_part_of_the_terminal(user):
    show = {"run": 'echo "$FFD_TASK saw $(printenv SEED ONLY_FIRST HF_HOME TZ | xargs)."'}
    tasks = {
        "plain": show,
        "wrapped": {"run": "touch out; module", "artifacts": {"out": {"path": "out"}}},
        "cached": show | {"cache": True},
        "off": show | {"inherit_env": False},
        "roles": {"roles": {"a": show, "b": show}},
        "cached_roles": {"cache": True, "roles": {"a": show, "b": show}},
    }
    (user.home / "work/w.json").write_text(json.dumps({"tasks": tasks, "finally": {"last": show}}))
    user.environment["ONLY_FIRST"] = "daemon"
    user._start(["daemon", "run"])
    del user.environment["ONLY_FIRST"]
    terminal = {"SEED": "7", "HF_HOME": "/hf", "TZ": "UTC", "KEY": KEY, "BASH_FUNC_module%%": "() { echo loaded; }"}
    output = ffd(user, "run", "--logs", "w.json", **terminal)
    assert "warning" not in output and "loaded" in output
    seen = dict(re.findall(r"(\w+) saw (.*)\.", output))
    assert seen == {
        **dict.fromkeys(("plain", "roles", "last"), "7 /hf UTC"),
        **dict.fromkeys(("cached", "cached_roles"), "/hf UTC"),
        "off": "UTC",
    }
    eventually(lambda: not files_with_key(user))


def test_a_cached_task_that_reads_a_variable_of_the_terminal_is_refused(user):
    work = user.home / "work"
    (work / "train.sh").write_text("echo seed ${SEED:-0} $HF_HOME")
    user.environment["HF_HOME"] = "/hf"
    for header in ("", "code: .\n"):
        (work / "w.yaml").write_text(header + "tasks: {t: {cache: true, run: timeout 1h bash train.sh}}")
        output = " ".join(ffd(user, "run", "w.yaml", SEED="7").split())
        assert "error: " in output and "train.sh reads SEED, which a cached task does not inherit" in output
    assert "seed 0 /hf\n" in ffd(user, "run", "w.yaml")


@pytest.mark.full
def test_python_sends_its_variables_and_other_requests_never_lose_a_runs(user):
    (user.home / "work/w.yaml").write_text("name: w\ntasks: {t: {run: 'echo saw ${TAG-nothing}; false'}}")
    user.environment["TAG"] = "daemon"
    user._start(["daemon", "run"])

    def saw(ref, program="", **variables):
        if program:
            argv = [sys.executable, "-c", f"import ffd, ffd.sdk.calls; {program}"]
            subprocess.run(argv, cwd=user.home / "work", env=user.environment | variables, check=True)
        ffd(user, "wait", ref)
        return ffd(user, "logs", ref).split()[-1]

    assert saw("w.1", "ffd.submit('w.yaml')", TAG="python") == "python"
    assert saw("w.1", "ffd.run('w.1').retry()", TAG="again", LR="1") == "again"
    browser = "ffd.sdk.calls.Calls.variables = lambda self: {}; "
    for action in ("retry()", "repeat(here=True)"):
        argv = [sys.executable, "-c", f"import ffd, ffd.sdk.calls; {browser}ffd.run('w.1').{action}"]
        refused = subprocess.run(argv, cwd=user.home / "work", env=user.environment, capture_output=True, text=True)
        assert "would run without its LR, TAG" in refused.stderr
    assert saw("w.1", "ffd.run('w.1').retry()") == "daemon"
    assert "the retry ran without LR" in ffd(user, "get", "w.1", "-o", "json")
    assert saw("w.1", browser + "ffd.run('w.1').retry()") == "daemon"  # The last round had the daemon's values.
    assert saw("w.2", browser + "ffd.run('w.1').repeat(here=True)") == "daemon"
    assert "missing_variable" not in ffd(user, "get", "w.2", "-o", "json")
    assert saw("w.3", browser + "ffd.submit('w.yaml')") == "nothing"
    ffd(user, "retry", "w.3", TAG="terminal")  # A run keeps the default with which it was submitted.
    assert saw("w.3") == "nothing"
    ffd(user, "schedule", "set", "nightly", "w.yaml", "--cron", "@yearly", TAG="terminal")
    ffd(user, "schedule", "run", "nightly", TAG="terminal")
    assert saw("w.4") == "nothing"


@pytest.mark.full
def test_a_retry_without_variables_is_refused_only_for_those_that_its_tasks_use(user):
    user._start(["daemon", "run"])
    cases = [
        ({"inherit_env": False}, {"TAG": "1"}, ""),
        ({"inherit_env": False}, {"TAG": "1", "TZ": "mine"}, "TZ"),
        ({"cache": True}, {"TAG": "1"}, ""),
        ({"cache": True}, {"TAG": "1", "HF_HOME": "/mine"}, "HF_HOME"),
        ({"env": {"TAG": "fixed"}}, {"TAG": "1", "SSH_TTY": "/dev/pts/9"}, ""),
        ({"env": {"TAG": "more:$TAG"}}, {"TAG": "1"}, "TAG"),
    ]
    program = "import ffd, ffd.sdk.calls; ffd.sdk.calls.Calls.variables = lambda self: {}; ffd.run('w').retry()"
    for fields, terminal, lost in cases:
        (user.home / "work/w.json").write_text(json.dumps({"name": "w", "tasks": {"t": {"run": "false", **fields}}}))
        assert "failed" in ffd(user, "run", "w.json", **terminal)
        done = subprocess.run([sys.executable, "-c", program], env=user.environment, capture_output=True, text=True)
        assert f"would run without its {lost}" in done.stderr if lost else done.returncode == 0, (fields, done.stderr)


def test_a_run_stays_closed_to_others_after_its_daemon_gets_tokens(user):
    (user.home / "work/w.yaml").write_text("name: w\ntasks: {t: {run: 'echo saw ${TAG-nothing}; false'}}")
    assert "saw mine\n" in ffd(user, "run", "w.yaml", TAG="mine")
    user.environment["TAG"] = "daemon"
    token = start_shared_daemon(user)
    assert "only the daemon's own user" in ffd(user, "retry", "w.1", "--with", "w.yaml", "--yes", FFD_TOKEN=token)
    assert "saw nothing\n" in ffd(user, "run", "--from", "w.1", "--here", FFD_TOKEN=token)


@pytest.mark.full
def test_the_doubt_about_a_missing_variable_survives_a_change_of_daemon(user):
    work = user.home / "work"
    hold = {"run": "test -e fixed; touch began; until [ -e go ]; do sleep 0.05; done"}
    tasks = {"hold": hold, "fit": {"needs": ["hold"], "run": "echo ${LR:-default}"}}
    (work / "v.json").write_text(json.dumps({"tasks": tasks}))
    ffd(user, "run", "v.json", LR="0.5")
    (work / "fixed").touch()
    argv = [sys.executable, "-m", "ffd", "retry", "v"]
    try:
        with subprocess.Popen(argv, cwd=work, env=user.environment, stdin=subprocess.DEVNULL):
            eventually((work / "began").exists)
            ffd(user, "daemon", "start")
            (work / "go").touch()
        assert "the retry ran without LR" in ffd(user, "get", "v", "-o", "json")
    finally:
        ffd(user, "daemon", "stop")
