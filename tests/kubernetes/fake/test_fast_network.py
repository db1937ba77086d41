"""Gangs that take whole nodes get the fast network, if the operator has turned it on."""

from pathlib import Path

import anyio
import msgspec
import pytest
import yaml
from msgspec.structs import replace
from support.kubernetes.launches import make_launch
from support.kubernetes.pod_settings import settings_of

from ffd.api.limits import ApiLimits
from ffd.api.submit.submission_compiler import SubmissionCompiler
from ffd.core.roles import role_tasks
from ffd.errors import FfdError
from ffd.plugins.runtime.kubernetes.capabilities import capabilities_of
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.protocol.shapes import Submission

PLATFORMS = Path(__file__).parents[3] / "config/helm/platforms"
GANG = "run: python train.py, gang: 2, resources: {gpus: 8}"
ROLE = "{run: x, resources: {gpus: 8}}"
SETTINGS = settings_of("""
    fast_network_gpus_count = 8
    fast_network_template = "rdma"
    fast_network_rdma = true
    templates.rdma = {tenants = ["team"], node_selector = {pool = "ib"}}
    templates.tcp = {}
""")


def compiled(fields, settings=SETTINGS, project="team"):
    submission = Submission(source=f"name: w\ntasks:\n  t: {{{fields}}}".encode(), project=project)
    return anyio.run(SubmissionCompiler(ApiLimits(), capabilities_of(settings)).compile, submission, project)


@pytest.mark.parametrize(
    ("fields", "project", "is_fast"),
    [
        (GANG, "team", True),
        (GANG, "team/llm", True),
        (GANG, "other", False),
        (f"{GANG}, template: tcp", "team", False),
        ("run: x, gang: 2, resources: {gpus: 4}", "team", False),
        ("run: x, gang: 2", "team", False),
        ("run: x, resources: {gpus: 8}", "team", False),
        ("run: x, foreach: [2, 4], gang: {replicas: '${{ item }}'}, resources: {gpus: 8}", "team", True),
        ("run: x, foreach: [1, 8], gang: 2, resources: {gpus: '${{ item }}'}", "team", False),
        (f"roles: {{a: {ROLE}, b: {ROLE}}}", "team", True),
        (f"roles: {{a: {ROLE}, b: {{run: x}}}}", "team", False),
    ],
)
def test_which_tasks_get_the_fast_network(fields, project, is_fast):
    for role in role_tasks(compiled(fields, project=project).spec.tasks[0]):
        assert (role.template == "rdma") == is_fast
        assert role.resources.rdma == is_fast
        assert (("pool", "ib") in role.resources.node_labels) == is_fast


def test_the_default_equals_the_written_fields_and_keeps_the_warning_about_missing_code():
    written = compiled("run: python train.py, gang: 2, resources: {gpus: 8, rdma: true}, template: rdma")
    assert replace(compiled(GANG).spec, source=b"") == replace(written.spec, source=b"")
    assert "add `code: .`" in str(compiled(GANG).local_files)


@pytest.mark.parametrize(
    ("platform", "expected"),
    [("eks", "'vpc.amazonaws.com/efa': '32'"), ("aks", "'rdma/ib': '8'"), ("gke", "networking.gke.io/interfaces")],
)
def test_uncommenting_a_platforms_values_turns_it_on(platform, expected):
    def pod(values):
        table = yaml.safe_load(values)["settings"]["kubernetes"]
        settings = msgspec.convert({**table, "image": "x"}, KubernetesSettings)
        (task,) = compiled(GANG, settings).spec.tasks
        return pod_of(settings, make_launch(2, template=task.template, resources=task.resources), 0, {})

    values = (PLATFORMS / f"{platform}.yaml").read_text()
    assert expected not in str(pod(values))
    fast = pod(values.replace("# fast_network", "fast_network"))
    assert expected in str(fast)
    resources = fast["spec"]["containers"][0]["resources"]
    assert "hugepages-2Mi" not in resources["limits"] or "cpu" in resources["requests"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("fast_network_rdma = true", "GPUs of a whole node"),
        ("fast_network_gpus_count = 8", "also set fast_network_template"),
        ('fast_network_gpus_count = 8\nfast_network_template = "ib"', "got 'ib'"),
    ],
)
def test_incomplete_settings_are_refused(text, message):
    with pytest.raises(FfdError, match=message):
        settings_of(text)
