"""A namespace for each tenant: nobody is held up by that of somebody else."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest
from aiohttp import web
from fake_api import refusal
from harness import RealDaemon
from kubernetes_world import fake_world, with_settings
from test_kubernetes_daemon import config_of, doctor

from ffd.core.effects import Stop
from ffd.core.reports import LaunchFailed
from ffd.errors import Refusal, Unavailable
from ffd.plugins import optional
from ffd.plugins.runtime.kubernetes import previous_namespaces
from ffd.settings import build
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

A, B = attempt_of("a"), attempt_of("b")
OURS = "/api/v1/namespaces/ml-ours/pods"


async def forbid(request: web.Request) -> web.StreamResponse:
    return refusal(403, "Forbidden", 'pods is forbidden: User "ffd" cannot create resource "pods" in API group ""')


def test_tasks_of_a_tenant_without_a_namespace_fail_alone(tmp_path: Path) -> None:
    async def whole() -> None:
        rules = {"namespace": "ml-{tenant}", "service_account": "{tenant}"}
        async with fake_world(tmp_path, **rules) as world, opened(world) as watched:
            world.api.on_request("POST", "/ml-theirs/pods", forbid)
            await watched.launch(msgspec.structs.replace(world.order(A, Wish()), project="theirs"))
            await watched.until(lambda told: bool(told))
            (told,) = watched.reports
            assert isinstance(told, LaunchFailed) and told.kind == "error"
            assert "there is no namespace ml-theirs for this project" in told.message
            await watched.launch(msgspec.structs.replace(world.order(B, Wish(waits=True)), project="ours"))
            await watched.started(B)
            pod = world.api.objects[f"{OURS}/{world.name(B)}"]
            assert pod["spec"]["serviceAccountName"] == "ours"

            world.api.on_request("DELETE", "/ml-ours/pods", forbid)  # only this tenant waits for the right
            with pytest.raises(Unavailable, match="Kubernetes does not let ffd do its work"):
                await watched.runtime.stop(B, 1, 0, "cancelled")
            await watched.runtime.stop(B, 1, 0, "cancelled")
            await watched.exits(B)

    asyncio.run(whole())


def test_what_was_never_made_is_barred_where_it_would_be_made(tmp_path: Path) -> None:
    """So that a launch which another daemon sent before finds it, however late it comes."""

    async def whole() -> None:
        async with fake_world(tmp_path, namespace="ml-{tenant}") as world, opened(world) as watched:
            await optional.stop(watched.runtime, Stop(A, 2, 0, "cancelled", "ours"))
            await watched.exits(A, 2)
            assert {f"{OURS}/{world.name(A, rank)}" for rank in range(2)} <= set(world.api.objects)
            await watched.runtime.forget([A])
            assert not list(world.api.pods())

    asyncio.run(whole())


@pytest.mark.parametrize("rules", [("ml-{tenant}", "ml"), ("one", "two"), ("one", "ml-{tenant}", "two")])
def test_what_runs_is_followed_when_the_namespace_changes(tmp_path: Path, rules: tuple[str, ...]) -> None:
    """Nothing runs twice, and nothing is left behind."""

    async def whole() -> None:
        async with fake_world(tmp_path, namespace=rules[0]) as world:
            async with opened(world) as watched:
                (found,) = await launched_waiting(watched, world, A)
            for rule in rules[1:]:
                with_settings(world, namespace=rule)
                async with opened(world) as watched:
                    assert await watched.runtime.list() == [found]
            async with opened(world) as watched:
                await watched.runtime.list()
                await watched.runtime.stop(A, 1, 0, "cancelled")
                await watched.exits(A)
                await watched.runtime.forget([A])
                assert not list(world.api.pods())
            async with opened(world) as watched:
                assert await watched.runtime.list() == []
            assert (world.folder / "state/runs/namespaces").read_text() == f"{rules[-1]}\n"

    asyncio.run(whole())


def test_pods_elsewhere_are_those_of_another_daemon(tmp_path: Path) -> None:
    async def whole() -> None:
        async with fake_world(tmp_path, namespace="theirs") as world:
            async with opened(world) as watched:
                await launched_waiting(watched, world, A)
            (world.folder / "state/runs/namespaces").unlink()
            with_settings(world, namespace="ours")
            async with opened(world) as watched:
                assert await watched.runtime.list() == []

    asyncio.run(whole())


def test_doctor_says_which_namespaces_are_missing(tmp_path: Path) -> None:
    async def whole() -> None:
        async with fake_world(tmp_path, namespace="ml-{tenant}") as world:
            assert (await doctor(world))["rights"] == (
                "ok", "all that ffd needs; with a daemon running, the namespaces of its tenants are looked at, too",
            )  # fmt: skip
            world.api.without_rights = {"ml-a--b"}
            runtime = type(await world.open())
            (_, found, *_) = await optional.checks_of(runtime, world.settings_table, ("a", "a/b", "c"))
            assert found.verdict == "warn"
            assert found.detail.startswith("tasks cannot start in ml-a--b: there is no such namespace")

    asyncio.run(whole())


def test_doctor_asks_the_daemon_which_tenants_there_are(tmp_path: Path) -> None:
    async def whole() -> None:
        async with fake_world(tmp_path, namespace="ml-{tenant}") as world:
            daemon = RealDaemon(world.folder / "d", "--config", config_of(world))
            await daemon.start()
            async with daemon.client() as client:
                for project in ("a/b", "c"):
                    await client.submit(b'{"tasks": {"one": {"run": "true"}}}', project=project)
            found = await doctor(world, FFD_ADDRESS=daemon.address)
            await asyncio.to_thread(daemon.stop)
            assert found["rights"] == ("ok", "all that ffd needs, in 2 namespaces of tenants")

    asyncio.run(whole())


@pytest.mark.parametrize("rule", ["{tenant}", "{team}", "ml.{tenant}", "-{tenant}", "x" * 24 + "{tenant}"])
def test_a_rule_gives_valid_names_of_our_own(rule: str) -> None:
    with pytest.raises(Refusal, match=r"here: kubernetes\.namespace: "):
        build({"kubernetes": {"namespace": rule}}, "here")


@pytest.mark.parametrize("has_begun", [True, False])
def test_without_rights_to_an_earlier_namespace_all_else_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, has_begun: bool
) -> None:
    """They are taken while the daemon runs, or before it begins; and come back."""
    monkeypatch.setattr(previous_namespaces, "PERMISSION_RETRY_S", 0.2)

    async def whole() -> None:
        async with fake_world(tmp_path, namespace="theirs") as world:
            async with opened(world) as watched:
                await launched_waiting(watched, world, A)
            with_settings(world, namespace="ours")
            for _ in range(0 if has_begun else 2):
                world.api.on_request("GET", "/theirs/pods?", forbid)
            async with opened(world) as watched:
                assert len(await watched.runtime.list()) == has_begun
                if has_begun:
                    world.api.on_request("GET", "/theirs/pods?", forbid)
                    world.api.end_watches("end")
                await watched.launch(world.order(B, Wish(waits=True)))
                await watched.started(B)
                if not has_begun:
                    await watched.started(A)
                await watched.runtime.stop(A, 1, 0, "cancelled")
                await watched.exits(A)
                assert "is forbidden" in caplog.text
            assert (world.folder / "state/runs/namespaces").read_text() == "theirs\nours\n"

    asyncio.run(whole())
