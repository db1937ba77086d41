"""Tests for approvals against a real daemon with token authentication, from the CLI and the Python SDK."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.forked_cli import run_ffd

import ffd
from ffd.errors import Refusal

pytestmark = [pytest.mark.full, pytest.mark.process]

ROOT = Path(__file__).parents[2]
COMMAND = (sys.executable, "-W", "error", "-m", "ffd.cli.main")
WORKFLOW_YAML = """
name: llm
project: research/llm
tasks:
  eval: {run: echo 0.81}
  publish: {run: echo published, needs: [eval], approve: [group:llm-leads]}
"""


class Users:
    """Test users, each of whom calls the daemon with a separate token."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.address = f"unix:{home}/socket"
        self.environment = {**os.environ, "HOME": str(home), "PYTHONPATH": str(ROOT), "FFD_ADDRESS": self.address}
        self.tokens: dict[str, str] = {}
        (home / "ffd.toml").write_text(f'[daemon]\ntokens_file = "{home}/tokens.toml"\n')

    def add(self, name: str, *options: str) -> None:
        result = self.run("", "daemon", "token", name, *options, "--config", f"{self.home}/ffd.toml")
        self.tokens[name] = result.stdout.strip()

    def run(self, name: str, *words: str, code: int = 0, input: str = "") -> subprocess.CompletedProcess[str]:
        environment = {**self.environment, **({"FFD_TOKEN": self.tokens[name]} if name else {})}
        result = run_ffd(*words, env=environment, input=input)
        assert result.returncode == code, result.stderr
        return result

    def python(self, name: str) -> ffd.Daemon:
        return ffd.connect(self.address, token=self.tokens[name])

    def wait_for_approval_request(self, name: str) -> None:
        """Wait for `eval` to finish, then check that `publish` is waiting for approval."""
        assert self.run("bob", "logs", f"{name}/eval", "-f").stdout.endswith("0.81\n")
        assert self.python("bob").run(name)["publish"].state == "unapproved"


@pytest.fixture
def users(home: Path) -> Iterator[Users]:
    accounts = Users(home)
    accounts.add("anna", "--project", "research", "--permission", "read", "--group", "llm-leads")
    accounts.add("bob", "--project", "research")
    words = ("daemon", "run", "--state", f"{home}/state", "--config", f"{home}/ffd.toml", "--listen", accounts.address)
    daemon = subprocess.Popen([*COMMAND, *words], env=accounts.environment, stderr=subprocess.PIPE, text=True)
    assert daemon.stderr is not None
    try:
        assert any('"event": "loaded"' in line for line in daemon.stderr)
        yield accounts
    finally:
        daemon.terminate()
        daemon.communicate(timeout=30)


def test_only_listed_approvers_can_approve(users: Users) -> None:
    assert users.run("anna", "whoami").stdout.endswith("Groups:      llm-leads\n")
    users.run("bob", "submit", "-", input=WORKFLOW_YAML)
    users.wait_for_approval_request("llm.1")
    denied = users.run("bob", "approve", "llm.1/publish", code=4).stderr
    assert "bob is not allowed to approve llm.1/publish\nhint: ask group:llm-leads or an administrator\n" in denied
    assert "group:llm-leads" in users.run("bob", "ls").stdout
    approved = users.run("anna", "approve", "llm.1/publish", "--reason", "0.81 is fine")
    assert approved.stdout == "llm.1/publish approved\n"
    users.run("bob", "wait", "llm.1")
    assert "by anna, " in users.run("bob", "describe", "llm.1/publish").stdout
    assert "publish approved by anna: 0.81 is fine" in users.run("bob", "events", "llm.1").stdout
    users.run("anna", "cancel", "llm.1", code=4)  # being an approver grants no other write permission
    late = users.run("anna", "approve", "llm.1/publish", code=7).stderr
    assert re.match(r"error: anna approved llm\.1/publish \d+m?\d*s ago \(0\.81 is fine\); the run has ended\n", late)


def test_approve_and_reject_from_python(users: Users) -> None:
    run = users.python("bob").submit(WORKFLOW_YAML)
    users.wait_for_approval_request(run.handle)
    with pytest.raises(Refusal, match="bob is not allowed to approve"):
        run["publish"].approve()
    approver_run = users.python("anna").run(run.handle)
    approver_run["publish"].reject("0.81 is less than before")
    assert run.wait(30).state == "failed"
    assert "rejected by anna: 0.81 is less than before" in run.why()
    with pytest.raises(Refusal, match=r"publish was rejected by anna: 0.81 is less than before, \d+s ago"):
        approver_run["publish"].approve()
    run.retry()
    assert run["publish"].state == "unapproved"  # `eval` does not rerun
    users.run("", "approve", f"{run.handle}/publish")  # the owner of the daemon
    assert run.wait(30).state == "succeeded"


def test_approval_is_bound_to_one_run_and_its_approvers(users: Users) -> None:
    for run in ("llm.1", "llm.2"):
        users.python("bob").submit(WORKFLOW_YAML)
        users.wait_for_approval_request(run)
    assert "to act on that run, write llm.2" in users.run("anna", "approve", "llm/publish", code=7).stderr
    users.python("anna").run("llm.1")["publish"].reject()
    assert users.run("anna", "approve", "llm.2/publish").stdout == "llm.2/publish approved\n"

    ungated = WORKFLOW_YAML.replace(", approve: [group:llm-leads]", "")
    denied = users.run("bob", "retry", "llm.1", "--with", "-", input=ungated, code=4).stderr
    assert "bob is not allowed to remove or weaken the approval of llm.1/publish" in denied
    allowed = users.run("", "retry", "llm.1", "--with", "-", input=ungated).stderr
    assert "warning: the updated workflow file removes or weakens the approval of publish" in allowed
    assert "removed or weakened the approval of publish" in users.run("bob", "events", "llm.1").stdout


def test_cancel_and_retry_one_item_of_a_sweep(users: Users) -> None:
    script = "[ $FFD_ITEM$FFD_ATTEMPT != 01 ] || sleep 600"
    tasks = {"t": {"foreach": [0, 1], "retry": 3, "run": script}, "bad": {"run": "false"}}
    run = users.python("bob").submit({"name": "s", "project": "research", "fail_fast": False, "tasks": tasks})
    assert users.run("bob", "cancel", "s.1/t[0]").stdout == "s.1/t[0] cancelled\n"
    assert [item["state"] for item in run.wait(30)["t"].items()] == ["failed", "succeeded"]
    assert users.run("bob", "retry", "s.1/t").stderr == "s.1: 1 of 2 tasks run again: t (1 of 2 items)\n"
    assert (run.wait(30).state, run["t"].state) == ("failed", "succeeded")
