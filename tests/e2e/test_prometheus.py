"""Test the alert rules with promtool, and the dashboard's queries on a real Prometheus that scrapes a real daemon."""

import json
import re
import subprocess
import sys
import time
from pathlib import Path

import anyio
import pytest
import yaml
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.servers.lifecycle import free_ports
from support.servers.prometheus import Prometheus, program

from ffd.plugins.auth.tokens import add_token

pytestmark = [pytest.mark.full, pytest.mark.server]

CONFIG = Path(__file__).parents[2] / "config" / "prometheus"
RULES = yaml.safe_load((CONFIG / "alerts.yaml").read_text())["groups"][0]["rules"]
TRAIN = "import ffd, threading; ffd.progress(1, 10, loss=0.5); threading.Event().wait(120)"
TASKS = {"train": {"command": [sys.executable, "-c", TRAIN], "resources": {"gpus": 1}}, "bad": {"run": "false"}}


def test_every_alert_is_silent_at_first_and_then_fires():
    subprocess.run([program("promtool"), "test", "rules", CONFIG / "alerts-test.yaml"], check=True)
    tests = yaml.safe_load((CONFIG / "alerts-test.yaml").read_text())["tests"]
    cases = {(case["alertname"], bool(case["exp_alerts"])) for test in tests for case in test["alert_rule_test"]}
    assert cases == {(rule["alert"], fires) for rule in RULES for fires in (False, True)}


def wait_for_series(prometheus, queries):
    for _ in range(600):
        if not (queries := [query for query in queries if not prometheus.query(query)]):
            return
        time.sleep(0.1)
    pytest.fail(f"these queries return nothing: {queries}")


def test_every_query_of_the_dashboard_and_the_alerts_finds_its_series(tmp_path):
    token, target = add_token(tmp_path / "tokens.toml", "scraper", ["*"], False), f"127.0.0.1:{free_ports(1)[0]}"
    sink = f'{{name = "hook", kind = "webhook", url = "http://{target}/no-such-hook"}}'
    settings = f'daemon.tokens_file = "{tmp_path}/tokens.toml"\ncold_logs.store = "blobs"\nexport.sinks = [{sink}]'
    (tmp_path / "ffd.toml").write_text(settings)
    (tmp_path / "w.json").write_text(json.dumps({"name": "w", "fail_fast": False, "tasks": TASKS}))
    options = ("--config", str(tmp_path / "ffd.toml"), "--http", f"http://{target}", "--pretend", "1x2:H100")
    daemon = RealDaemon(tmp_path / "state", *options)

    def ffd(*args):
        result = run_ffd(*args, "--address", daemon.address)
        assert result.returncode == 0, result.stderr

    dashboard = json.loads((CONFIG / "grafana-dashboard.json").read_text())
    queries = [each["expr"] for panel in dashboard["panels"] for each in panel["targets"]]
    queries = [query.replace("$tenant", ".*").replace("$name", "loss") for query in queries]
    queries += re.findall(r"\b(?:ffd|process)_\w+(?:{.*?})?", " ".join(rule["expr"] for rule in RULES))
    queries.remove("ffd_tenant_stalled_seconds")  # appears only after a minute; test_tenant_metrics.py covers it
    queries.remove("ffd_early_errors")  # appears only during a streak; test_streak_views.py covers it
    anyio.run(daemon.start)
    try:
        with Prometheus(tmp_path / "prometheus", [target], token) as prometheus:
            ffd("quota", "set", "default", "gpus=2")
            ffd("submit", str(tmp_path / "w.json"))
            wait_for_series(prometheus, ["ffd_tenant_failed_attempts_total > 0"])
            ffd("submit", str(tmp_path / "w.json"))
            ffd("submit", str(tmp_path / "w.json"))  # waits for a GPU
            wait_for_series(prometheus, queries)
            assert {series["value"][1] for series in prometheus.query('ffd_task_metric{name="loss"}')} == {"0.5"}
    finally:
        ffd("cancel", "w.1", "w.2", "w.3")
        daemon.stop()
