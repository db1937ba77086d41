"""What a project may use of the cluster is checked when a workflow is submitted, and when a mended one is."""

from __future__ import annotations

import json
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from scripted import served

from ffd.core.commands import Submit
from ffd.core.document.scalars import PROJECT
from ffd.core.spec import Resources
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities, Offer
from ffd.plugins.tenant_policy import TENANT_CHARS, check_claims, expand_tenant, tenant_name
from ffd.protocol.shapes import Submission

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
def test_a_project_has_a_name_that_kubernetes_takes(project: str, name: str) -> None:
    assert tenant_name(project) == name


@given(st.lists(PATHS, min_size=2, max_size=30, unique=True))
def test_no_two_projects_have_the_same_name(projects: list[str]) -> None:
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
    with pytest.raises(Refusal, match=r"the project a/b may not use .*: it may use datasets, a--b\.\*, tmp-\*"):
        check_claims([claim], "a/b", allowed)


@pytest.mark.anyio
async def test_a_template_says_where_its_tasks_run(tmp_path: Path) -> None:
    """The scheduler sees it as if the task had asked for that. Who may not use it is told which there are."""
    offers = {"rdma": Offer(("research",), (("pool", "ib"),), ("ib",)), "plain": Offer(), "secret": Offer(("x",))}
    task = {
        "run": "true",
        "template": "${{ params.how }}",
        "resources": {"labels": {"zone": "a"}, "tolerate": ["spot"]},
    }
    source = json.dumps({"params": {"how": "rdma"}, "tasks": {"a": task, "b": {"run": "true"}}}).encode()
    capabilities = Capabilities(templates=offers)
    async with served(tmp_path, capabilities=capabilities) as found, found.client() as client:
        await client.submit(source, project="research/llm")
        command = found.engine.asked[-1]
        assert isinstance(command, Submit)
        first, second = command.spec.tasks
        assert first.resources == Resources(node_labels=(("pool", "ib"), ("zone", "a")), tolerate=("ib", "spot"))
        assert second.resources == Resources()
        assert command.spec_digest == sha256(msgspec.msgpack.encode(command.spec)).hexdigest()
        with pytest.raises(Refusal, match="there is no template rdma for the project ops: there are plain"):
            await client.submit(source, project="ops")
        with pytest.raises(Refusal, match="there is no template rmda for the project research: there are plain, rdma"):
            await client.submit(source, project="research", params={"how": "rmda"})


def document(claim: str = "mine.data", secret: str = "mine.key") -> bytes:
    tasks = {"a": {"run": "true", "volumes": [{"claim": claim, "mount": "/data"}], "secrets": {"KEY": secret}}}
    return json.dumps({"name": "hello", "tasks": tasks}).encode()


@pytest.mark.anyio
async def test_volumes_and_secrets_of_another_project_are_refused(tmp_path: Path) -> None:
    capabilities = Capabilities(claims=("{tenant}.data",), secrets=("{tenant}.*",))
    async with served(tmp_path, capabilities=capabilities) as found, found.client() as client:
        await client.submit(document("mine.data"), project="mine")
        found.engine.add("old", "mine")
        for call in (
            client.submit(document("yours.data"), project="mine"),
            client.submit(document("mine.data"), project="yours"),
            client.retry("old", document=Submission(source=document("yours.data"))),
            client.preview_retry("old", document=Submission(source=document("yours.data"))),
        ):
            with pytest.raises(Refusal, match="may not use the volume claim") as refusal:
                await call
            assert refusal.value.code == "forbidden"
        with pytest.raises(Refusal, match="the project mine may not use the secret yours"):
            await client.submit(document(secret="yours.key"), project="mine")
