"""The UTF-16 workflow files that 0.11.0 accepted and stored still open and run."""

import json
import subprocess
import sys
from contextlib import chdir

import pytest
from support.cli.workstation import workstation
from support.e2e.releases import install, unpack_release

FILES = {"w.yaml": "name: w\ntasks:\n  a: {use: ./sub.yaml}\n", "sub.yaml": "tasks:\n  b: {run: echo größer}\n"}


@pytest.mark.full
@pytest.mark.process
def test_a_run_can_be_repeated_and_a_schedule_keeps_its_digest(home):
    with chdir(home):
        install(unpack_release("0.11.0", home / "release"))
    with workstation(home) as machine:
        env = machine.env | {"PYTHONPATH": str(home / "site"), "PYTHONDONTWRITEBYTECODE": ""}

        def old(*words):
            return subprocess.check_output([sys.executable, "-m", "ffd.cli.main", *words], env=env)

        for name, text in FILES.items():
            (machine.work / name).write_text(text, encoding="utf-16")
        old("daemon", "start")
        old("submit", "w.yaml", "--wait")
        old("schedule", "set", "s", "w.yaml", "--cron", "never")
        digest = json.loads(old("schedule", "get", "s", "-o", "json"))["digest"]
        old("daemon", "stop")

        machine.ffd("daemon", "start")
        assert "save the file as UTF-8" in machine.ffd("submit", "w.yaml", code=3).stderr
        for command in (("describe", "w.1"), ("schedule", "get", "s")):
            shown = machine.ffd(*command, "--source").stdout
            assert all(text in shown for text in FILES.values())
        assert json.loads(machine.ffd("schedule", "get", "s", "-o", "json").stdout)["digest"] == digest
        machine.ffd("submit", "--from", "w.1", "--here")
        machine.ffd("schedule", "run", "s")
        for run in ("w.2", "w.3"):
            machine.ffd("wait", run)
            assert "größer" in machine.ffd("logs", run).stdout
