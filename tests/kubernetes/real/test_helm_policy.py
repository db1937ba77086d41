"""Test the chart's objects for a policy and for GitOps tools. `test_real_helm_policy.py` runs them on kubelets."""

import asyncio
import json
import os
import subprocess
import sys

import pytest
import yaml
from support.kubernetes.helm_chart import EVERYTHING, HEAD_NODES, OWN_CREDENTIALS, HelmError, Release

from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes import rollout
from ffd.plugins.runtime.kubernetes.credentials import generate

pytestmark = pytest.mark.server

TENANTS = {
    "/": {"roles": {}},
    "007": {"quota": {"gpus": 0, "gpu-hours/month": 20_000_000}, "weight": 0.5},
    "llm": {"schedules": {"a": {"file": "llm/a.yaml", "cron": "* * * * *", "params": {"b": "no", "c": "1e3"}}}},
}
POLICY = {"policy": {"tenants": TENANTS}}


def pod_of(release, job):
    return release.one("Job", suffix=job)["spec"]["template"]["spec"]


def mounted_files(release):
    data = release.one("ConfigMap", suffix="-policy")["data"]
    return {item["path"]: data[item["key"]] for item in pod_of(release, "-policy")["volumes"][0]["configMap"]["items"]}


# ------------------------------------------------------------------------------------------------------------- policy


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["default", "everything"])
def test_a_policy_only_adds_objects(values):
    plain, with_policy = Release(values).objects, Release({**values, **POLICY}).objects
    added = [each for each in with_policy if each["metadata"]["name"] in ("ffd-policy", "ffd-rollout")]
    assert [each for each in with_policy if each not in added] == plain
    hooks = {each["kind"]: each["metadata"]["annotations"].get("helm.sh/hook") for each in added}
    assert hooks.pop("ConfigMap") is None and set(hooks.values()) == {"post-install,post-upgrade"}


def test_the_values_of_an_earlier_release_need_no_policy_keys():
    absent = dict.fromkeys(("policy", "policyFiles", "policyAllowRemovals", "policyTokenSecret"))
    assert Release(absent).text == Release().text


def test_the_job_reads_the_policy_and_its_files_as_they_were_given():
    files = {
        "llm/a.yaml": "# é\r\ntasks: {t: {run: 'echo ${{ params.b }} <&>'}}\n\n",
        "llm_a.yaml": "---\n{{ .Values }}",
        "schedules/a b/_é/" + "x" * 240: "",
    }
    mounted = mounted_files(Release({**POLICY, "policyFiles": files}))
    assert yaml.safe_load(mounted.pop("policy.yaml")) == POLICY["policy"] and mounted == files


def test_the_text_of_a_policy_file_keeps_its_lines(tmp_path):
    text = "\ufeff# reviewed \U0001f642\r\ntenants:\n  no: {weight: 1.0}\t\n"
    (tmp_path / "policy.yaml").write_bytes(text.encode())
    release = Release({}, "ffd", "ffd", "--set-file", f"policy={tmp_path}/policy.yaml")
    assert mounted_files(release) == {"policy.yaml": text}


@pytest.mark.parametrize("value", ["policy", "policyFiles.a"])
@pytest.mark.parametrize("data", ["josé".encode("latin-1"), "a".encode("utf-16"), "a\x85b".encode(), b"\x7f"])
def test_a_file_that_helm_would_alter_is_refused(value, data, tmp_path):
    (tmp_path / "file").write_bytes(data)
    with pytest.raises(HelmError, match="must be UTF-8 text"):
        Release({"policy": "tenants: {}"}, "ffd", "ffd", "--set-file", f"{value}={tmp_path}/file")


@pytest.mark.parametrize(
    ("change", "restarts"),
    [
        ({**POLICY, "policyFiles": {"a": "b"}, "policyAllowRemovals": True}, False),
        ({"tenants": {"projects": ["a", "b"]}}, False),
        ({"monitoring": {"enabled": True}, "service": {"type": "NodePort"}}, False),
        ({"tenants": {"projects": []}}, True),
        ({"oidc": EVERYTHING["oidc"]}, True),
        ({"gateway": EVERYTHING["gateway"]}, True),
        ({"tasks": {"image": "other"}}, True),
    ],
)
def test_the_guide_says_which_changes_restart_the_daemon(change, restarts):
    values = {"tenants": {"projects": ["a"]}}
    assert (Release(values | change).pod != Release(values).pod) == restarts


@pytest.mark.safety
@pytest.mark.parametrize(
    ("values", "token", "authority"),
    [
        (EVERYTHING, "ffd-credentials", ("ffd-credentials", "ca.crt")),
        ({**OWN_CREDENTIALS, "policyTokenSecret": "git"}, "git", ("certificate", "tls.crt")),
    ],
)
def test_the_job_gets_only_a_token_and_the_ca(values, token, authority):
    pod = pod_of(Release({**values, **POLICY}), "-policy")
    (container,) = pod["containers"]
    assert pod["automountServiceAccountToken"] is False and "envFrom" not in container
    assert [volume.keys() - {"name"} for volume in pod["volumes"]] == [{"configMap"}, {"emptyDir"}]
    references = [each["valueFrom"]["secretKeyRef"] for each in container["env"] if "valueFrom" in each]
    assert [(each["name"], each["key"]) for each in references] == [(token, "admin-token"), authority]
    assert "admin-token" in generate(["ffd"])


@pytest.mark.parametrize(("values", "kind"), [({}, "deployments"), (HEAD_NODES, "statefulsets")])
def test_a_job_that_can_read_only_the_daemons_workload_comes_first(values, kind):
    release = Release({**values, **POLICY})
    (rule,) = release.one("Role", suffix="-rollout")["rules"]
    assert rule == {"apiGroups": ["apps"], "resources": [kind], "resourceNames": ["ffd-daemon"], "verbs": ["get"]}
    assert pod_of(release, "-rollout")["containers"][0]["command"][2:] == [rollout.__name__, kind, "ffd-daemon"]
    first, second = (release.one("Job", suffix=job)["metadata"]["annotations"] for job in ("-rollout", "-policy"))
    assert first["helm.sh/hook-weight"] < second["helm.sh/hook-weight"]


def workload(observed, pods, updated, ready=1):
    status = {"observedGeneration": observed, "replicas": pods, "updatedReplicas": updated, "readyReplicas": ready}
    return {"metadata": {"generation": 2}, "spec": {"replicas": 2}, "status": {k: v for k, v in status.items() if v}}


class ScriptedApi:
    def __init__(self, *replies):
        self.replies = list(replies)

    async def call(self, method, path, kind):
        if isinstance(reply := self.replies.pop(0), Exception):
            raise reply
        return reply


def test_the_rollout_is_complete_only_with_a_ready_pod_and_no_old_one(monkeypatch):
    monkeypatch.setattr(rollout, "POLL_S", 0)
    unfinished = [workload(0, 0, 0), workload(1, 2, 2), workload(2, 2, 1), workload(2, 0, 0), workload(2, 3, 2)]
    api = ScriptedApi(*unfinished, Unavailable("no answer"), workload(2, 2, 2, ready=0), workload(2, 2, 2))
    asyncio.run(rollout.wait_for_rollout(api, "path"))
    assert not api.replies
    monkeypatch.setattr(rollout, "WAIT_S", -1)
    with pytest.raises(Unavailable, match="have not all been replaced"):
        asyncio.run(rollout.wait_for_rollout(ScriptedApi(workload(2, 2, 1)), "path"))


@pytest.mark.parametrize(("codes", "allows_removals"), [([5, 5, 0], False), ([5, 7], True), ([4], False)])
def test_the_job_repeats_only_while_the_daemon_is_unavailable(codes, allows_removals, tmp_path):
    programs = {
        "ffd": 'echo "$*" >>calls; exit "$(sed -n "$(wc -l <calls)p" codes)"',
        "sleep": "true",
    }
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "codes").write_text("\n".join(map(str, codes)))
    release = Release({**POLICY, "policyAllowRemovals": allows_removals})
    command = pod_of(release, "-policy")["containers"][0]["command"]
    result = subprocess.run(command, cwd=tmp_path, env={"PATH": f"{tmp_path}:{os.defpath}"}, timeout=60)
    call = "policy apply /etc/ffd-policy/policy.yaml" + " --yes" * allows_removals
    assert (result.returncode, (tmp_path / "calls").read_text().splitlines()) == (codes[-1], [call] * len(codes))


def test_a_gitops_tool_sees_a_change_of_the_jobs_options():
    changes = ({}, {"policyAllowRemovals": True}, {"policyTokenSecret": "git"})
    assert len({json.dumps(Release({**POLICY, **each}).one("ConfigMap")) for each in changes}) == len(changes)


def test_maintenance_skips_the_jobs():
    release = Release({**POLICY, "maintenance": True})
    assert release.one("ConfigMap") == Release(POLICY).one("ConfigMap") and "post-upgrade" not in release.text


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({**POLICY, **OWN_CREDENTIALS}, "Set policyTokenSecret"),
        ({"policy": TENANTS}, "under policy.tenants"),
        ({"policy": {"tenants": {False: {}}}}, "Quote them"),
        ({"policy": ""}, "the text of policy is empty"),
        ({"policyFiles": {"a.yaml": ""}}, "policyFiles needs policy"),
        ({**POLICY, "policyFiles": {"a.yaml": {"tasks": {}}}}, "policyFiles"),
        ({**POLICY, "policyFiles": dict.fromkeys(("/a", "a/../b", "./a", "..a"), "")}, "(?s)(a relative path.*){4}"),
        ({**POLICY, "policyFiles": {"policy.yaml": ""}}, "and not policy.yaml"),
        ({**POLICY, "policyFiles": {"a/b": "", "a/b/c": ""}}, 'is inside the file "a/b"'),
        ({"policyTokenSecret": "git", "settings": {"kubernetes": {"secrets": ["g*"]}}}, "the daemon's own git"),
    ],
)
def test_incomplete_or_unsafe_values_fail(values, message):
    with pytest.raises(HelmError, match=message):
        Release(values)


# ------------------------------------------------------------------------------------------------------- GitOps tools


def test_argo_cd_prunes_only_the_roles_that_no_removed_tenant_needs():
    roles = Release({"tenants": {"projects": ["a"]}}).all("Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding")
    for role in roles:
        option = role["metadata"].get("annotations", {}).get("argocd.argoproj.io/sync-options")
        assert option == ("Prune=false" if role["metadata"].get("namespace") == "ml-a" else None)


def test_the_route_states_the_defaults_of_the_gateway_api():
    parents = [{"name": "public"}, {"name": "mesh", "group": "", "kind": "Service"}]
    spec = Release({"gateway": {"enabled": True, "host": "a", "parentRefs": parents}}).one("HTTPRoute")["spec"]
    assert spec["parentRefs"] == [
        {"name": "public", "group": "gateway.networking.k8s.io", "kind": "Gateway"},
        parents[1],
    ]
    for rule in spec["rules"]:
        assert rule["backendRefs"][0].items() >= {"group": "", "kind": "Service", "weight": 1}.items()
        assert rule["matches"]
        for match in rule["matches"]:
            assert match["path"] == {"type": "PathPrefix", "value": "/"}
            assert all(header["type"] == "Exact" for header in match.get("headers", []))


SLACK = {"export": {"sinks": [{"name": "failures", "kind": "slack", "url": "https://chat.invalid/hook"}]}}
WILDCARD = {"daemon": {"advertise_to_tasks": "grpcs://0.0.0.0:7443"}}
PLUGIN_PATH = {"extraEnv": [{"name": "PYTHONPATH", "value": "/plugins"}]}


@pytest.mark.parametrize(
    ("values", "code", "message"),
    [
        ({"settings": SLACK}, 2, "error: the sink failures has the unknown kind 'slack'"),
        ({"settings": SLACK, **PLUGIN_PATH}, 0, "warning: the sink failures has the unknown kind 'slack'"),
        ({"settings": SLACK, "extraVolumes": [{"name": "a", "emptyDir": {}}]}, 0, "warning: the sink failures"),
        ({"settings": WILDCARD, **PLUGIN_PATH}, 2, "cannot connect to the wildcard address"),
        (HEAD_NODES, 0, ""),
    ],
)
def test_the_settings_check_refuses_what_the_daemon_would(values, code, message, tmp_path):
    release = Release(values)
    (tmp_path / "ffd.toml").write_text(release.toml)
    (container,) = pod_of(release, "-check")["containers"]
    command = [sys.executable, "-m", *(word.replace("/etc/ffd", str(tmp_path)) for word in container["command"])]
    env = os.environ | {each["name"]: each["value"] for each in container["env"]}
    result = subprocess.run(command, capture_output=True, text=True, env=env, timeout=120)
    assert (result.returncode, result.stdout) == (code, "") and message in result.stderr
    if "warning" in message:
        annotations = release.one("Job", suffix="-check")["metadata"]["annotations"]
        assert "hook-succeeded" in annotations["helm.sh/hook-output-log-policy"]
