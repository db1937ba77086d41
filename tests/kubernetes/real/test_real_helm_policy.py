"""Onboard, change and offboard a team with `helm upgrade`, on real kubelets."""

import json
import os
import sys
from pathlib import Path
from typing import Any

import pytest
from support.kubernetes import helm_platform
from support.kubernetes.control_plane import NotInstalled
from support.kubernetes.full_cluster import full_cluster, prepare
from support.kubernetes.helm_platform import ROOT
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.servers import helm
from support.waiting import eventually

NIGHTLY = {"file": "llm/nightly.yaml", "cron": "0 0 29 2 *", "params": {"model": "large"}}
LLM = {"quota": {"gpus": 4}, "roles": {"write": ["user:ana"]}, "schedules": {"nightly": NIGHTLY}}
FILES = {
    "llm/nightly.yaml": "params: {model: base}\ntasks:\n"
    "  t: {run: 'echo \"evaluated ${{ params.model }}\"', resources: {cpus: 0.05}}\n"
}
GANG = {"name": "gang", "tasks": {"train": {"gang": 2, "resources": {"gpus": 2, "cpus": 0.05}}}}
GANG["tasks"]["train"]["run"] = "trap 'echo saved; exit' TERM; sleep 3000 & echo started; wait"


@pytest.mark.full
@pytest.mark.timeout(1500)
def test_helm_onboards_changes_and_offboards_a_team(tmp_path: Path) -> None:
    helm.program()  # The namespaces have no network.
    try:
        prepare(tmp_path)
    except NotInstalled as error:
        pytest.skip(str(error))
    run_in_namespaces(__file__, tmp_path, limit_s=1200)


class Platform(helm_platform.Platform):
    def assert_policy(self, tenants: dict[str, Any]) -> None:
        for path, text in {**FILES, "policy.json": json.dumps({"tenants": {**ROOT, **tenants}})}.items():
            (self.directory / path).parent.mkdir(exist_ok=True)
            (self.directory / path).write_text(text)
        assert "no changes" in self.ffd("policy", "diff", self.directory / "policy.json")


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with full_cluster(directory) as plane:
        os.environ["HOME"] = str(directory)
        platform = Platform(plane, directory)
        platform.upgrade({})
        platform.connect()
        daemon = platform.daemon_pods()
        onboard(platform)
        change_quota_under_a_gang(platform)
        refuse_and_roll_back(platform)
        offboard(platform)
        assert platform.daemon_pods() == daemon and len(daemon) == 1
        change_settings_and_policy_together(platform)
        assert platform.daemon_pods() != daemon


def onboard(platform: Platform) -> None:
    platform.values |= {"tenants": {"projects": ["vision", "llm"]}, "policyFiles": FILES}
    assert "user:ana" in platform.upgrade({"llm": LLM}), "Helm prints the changes"
    platform.assert_policy({"llm": LLM})
    platform.ffd("schedule", "run", "nightly")
    platform.ffd("wait", "nightly.1")
    assert "evaluated large" in platform.ffd("logs", "nightly.1")


def change_quota_under_a_gang(platform: Platform) -> None:
    eventually(lambda: not platform.task_pods())
    (platform.directory / "gang.json").write_text(json.dumps(GANG))
    platform.ffd("submit", "gang.json")
    eventually(lambda: platform.ffd("logs", "gang.1").count("started") == 2)
    gang = platform.task_pods()
    raised = {"llm": {**LLM, "quota": {"gpus": 8}}}
    platform.upgrade(raised)
    platform.assert_policy(raised)
    assert platform.task_pods() == gang and len(gang) == 2 and "saved" not in platform.ffd("logs", "gang.1")


def refuse_and_roll_back(platform: Platform) -> None:
    assert "did you mean `quota`?" in platform.upgrade({"llm": {**LLM, "qouta": {}}}, succeeds=False)
    output = platform.upgrade({"llm": {**LLM, "roles": {}}}, succeeds=False)
    assert "nobody confirmed 1 removal" in output and "policyAllowRemovals" in output
    platform.helm("rollback", "ffd", "2")
    platform.assert_policy({"llm": {**LLM, "quota": {"gpus": 8}}})  # A rollback applies nothing.


def offboard(platform: Platform) -> None:
    """Follow docs/how-to/policy.md: disable the team, cancel its runs, and remove its access and ffd's role."""
    platform.ffd("tenant", "set", "llm", "--disable")
    states = ("--state", "accepted", "--state", "running", "--state", "suspended")
    platform.ffd("cancel", *platform.ffd("ls", "--project", "llm/", *states, "-n", 100000, "-o", "name").split())
    eventually(lambda: not platform.task_pods())
    assert platform.ffd("logs", "gang.1").count("saved") == 2
    gone = {"llm": {"enabled": False, "roles": {}, "schedules": {}}}
    platform.values |= {"tenants": {"projects": ["vision"]}, "policyFiles": {}}
    platform.upgrade(gone, policyAllowRemovals=True)
    platform.assert_policy(gone)
    assert "disabled" in platform.ffd("submit", "gang.json", succeeds=False)
    assert not platform.plane.kubectl("-n", "ml-llm", "get", "roles,rolebindings,pods", "-o", "name")
    assert platform.plane.kubectl("get", "namespace/ml-llm", "-o", "jsonpath={.status.phase}") == "Active"
    assert not json.loads(platform.ffd("daemon", "status", "-o", "json"))["degraded"]


def change_settings_and_policy_together(platform: Platform) -> None:
    """Add a pod template and a schedule that needs it. The old daemon would refuse that schedule."""
    platform.upgrade(
        {"vision": {"schedules": {"big": {"file": "big.yaml", "cron": NIGHTLY["cron"]}}}},
        policyFiles={"big.yaml": "tasks: {t: {run: 'true', template: big}}"},
        settings={"kubernetes": {"templates": {"big": {"labels": {"size": "big"}}}}},
    )
    assert "big" in platform.ffd("schedule", "ls", "--project", "vision")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
