"""Tests that a project's access to volumes, secrets and templates is checked on submit and on retry."""

import json
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.api.scripted import served

from ffd.core.commands import Submit
from ffd.core.spec import Resources
from ffd.core.spec_rules.scalars import PROJECT
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities, Offer
from ffd.plugins.support.tenant_policy import TENANT_CHARS, check_claims, expand_tenant, tenant_name
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.process, pytest.mark.safety]

LEVEL = st.text("ab-_.A", min_size=1, max_size=4)
PATHS = st.lists(LEVEL, min_size=1, max_size=3).map("/".join).filter(PROJECT.fullmatch)


@pytest.mark.parametrize(
    ("project", "name"),
    [
        ("research", "research"),
        ("research/llm", "research--llm"),
        ("research-llm", "research-llm"),
        ("Team_1/x.y", "team-1-x-y---baf314102fe9cf43"),
    ],
)
def test_project_maps_to_a_valid_kubernetes_name(project: str, name: str) -> None:
    assert tenant_name(project) == name


@given(st.lists(PATHS, min_size=2, max_size=30, unique=True))
def test_distinct_projects_map_to_distinct_names(projects: list[str]) -> None:
    names = {tenant_name(project) for project in projects}
    assert len(names) == len(projects)
    for name in (*names, tenant_name("x" * 200)):
        assert len(name) <= TENANT_CHARS and name.strip("-") == name and name.replace("-", "").isalnum()


@pytest.mark.parametrize(
    ("claim", "is_allowed"),
    [("datasets", True), ("datasets2", False), ("a--b.x", True), ("a--b", False), ("a--b-c.x", False), ("tmp-1", True)],
)
def test_claims_are_allowed_by_name(claim: str, is_allowed: bool) -> None:
    allowed = ("datasets", "{tenant}.*", "tmp-*")
    assert expand_tenant(allowed[1], "a/b") == "a--b.*"
    if is_allowed:
        check_claims([claim], "a/b", allowed)
        return
    with pytest.raises(Refusal, match=r"project a/b may not use .* \(allowed: datasets, a--b\.\*, tmp-\*\)"):
        check_claims([claim], "a/b", allowed)


@pytest.mark.anyio
async def test_template_adds_placement_constraints(tmp_path: Path) -> None:
    """The constraints are merged into the task's resources. Errors list only the templates open to the project."""
    offers = {"rdma": Offer(("research",), (("pool", "ib"),), ("ib",)), "plain": Offer(), "secret": Offer(("x",))}
    task = {
        "run": "true",
        "template": "${{ params.how }}",
        "resources": {"labels": {"zone": "a"}, "tolerate": ["spot"]},
    }
    source = json.dumps({"params": {"how": "rdma"}, "tasks": {"a": task, "b": {"run": "true"}}}).encode()
    capabilities = Capabilities(templates=offers)
    async with served(tmp_path, capabilities=capabilities) as daemon, daemon.client() as client:
        await client.submit(source, project="research/llm")
        command = daemon.engine.commands[-1]
        assert isinstance(command, Submit)
        first, second = command.spec.tasks
        assert first.resources == Resources(node_labels=(("pool", "ib"), ("zone", "a")), tolerate=("ib", "spot"))
        assert second.resources == Resources()
        assert command.spec_digest == sha256(msgspec.msgpack.encode(command.spec)).hexdigest()
        with pytest.raises(Refusal, match=r"template rdma not found for project ops \(available templates: plain\)"):
            await client.submit(source, project="ops")
        with pytest.raises(
            Refusal, match=r"template rmda not found for project research \(available templates: plain, rdma\)"
        ):
            await client.submit(source, project="research", params={"how": "rmda"})


def document(claim: str = "mine.data", secret: str = "mine.key") -> bytes:
    tasks = {"a": {"run": "true", "volumes": [{"claim": claim, "mount": "/data"}], "secrets": {"KEY": secret}}}
    return json.dumps({"name": "hello", "tasks": tasks}).encode()


@pytest.mark.anyio
async def test_volumes_and_secrets_of_another_project_are_rejected(tmp_path: Path) -> None:
    capabilities = Capabilities(claims=("{tenant}.data",), secrets=("{tenant}.*",))
    async with served(tmp_path, capabilities=capabilities) as daemon, daemon.client() as client:
        await client.submit(document("mine.data"), project="mine")
        daemon.engine.add("old", "mine")
        for call in (
            client.submit(document("yours.data"), project="mine"),
            client.submit(document("mine.data"), project="yours"),
            client.retry("old", document=Submission(source=document("yours.data"))),
            client.restart("old", document=Submission(source=document("yours.data"))),
            client.preview_retry("old", document=Submission(source=document("yours.data"))),
        ):
            with pytest.raises(Refusal, match="may not use the volume claim") as raised:
                await call
            assert raised.value.code == "forbidden"
        with pytest.raises(Refusal, match="project mine may not use the secret yours"):
            await client.submit(document(secret="yours.key"), project="mine")


@pytest.mark.anyio
@pytest.mark.parametrize("in_pods", [False, True])
async def test_what_can_never_start_is_refused_at_submission(tmp_path: Path, in_pods: bool) -> None:
    source = json.dumps({"tasks": {"a": {"run": "true # " + "é" * 70_000}}}).encode()
    capabilities = Capabilities(claims=() if in_pods else None)
    async with served(tmp_path, capabilities=capabilities) as daemon, daemon.client() as client:
        if in_pods:
            with pytest.raises(Refusal, match="task a: a pod's script must be under 128 KiB"):
                await client.submit(source)
        else:
            await client.submit(source)
        with pytest.raises(Refusal, match="base_dir is longer than 4,096 characters"):
            await client.submit(b"tasks: {a: {run: a}}", base_dir="/a" * 2049)
