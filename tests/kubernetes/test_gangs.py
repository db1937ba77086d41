"""Gangs of the runtime `kubernetes`, with each of its backends, on the fake API server."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import anyio
import kueue_checks
import pytest
from aiohttp import web
from fake_api import merged, refusal
from fake_kueue import ROOT, FakeKueue
from fake_podgroups import FakePodGroups
from kubernetes_world import KubernetesWorld, add_backend, fake_world, with_settings
from test_kubernetes_daemon import config_of

from ffd.core.reports import LaunchFailed
from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.gang import BACKENDS
from ffd.plugins.runtime.kubernetes.gang_kueue import summarize_status
from ffd.testing.conformance.runtime import CHECKS, Wish, attempt_of, opened

A = attempt_of("a")
PODS = "/api/v1/namespaces/ffd/pods"
GPUS = 16
OTHERS = [name for name in BACKENDS if name != "ffd"]
# Only ffd itself knows gangs that grow.
SAME_SIZE = [check for check in CHECKS if check.__name__ != "a_late_launch_completes_a_gang"]

Test = Callable[[KubernetesWorld], Awaitable[None]]


def run(test: Test, folder: Path, backend: str, **settings: Any) -> None:
    async def whole() -> None:
        async with fake_world(folder, gang_backend=backend, **settings) as world:
            await test(world)

    asyncio.run(whole())


@pytest.mark.parametrize("backend", OTHERS)
@pytest.mark.parametrize("check", SAME_SIZE, ids=lambda check: check.__name__)
def test_conformance(check: Test, backend: str, tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        add_backend(world)
        await check(world)

    run(whole, tmp_path, backend)


@pytest.mark.parametrize("backend", BACKENDS)
def test_none_starts_as_long_as_one_is_missing(backend: str, tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        add_backend(world)
        world.api.quota = 2
        async with opened(world) as watched:
            order = world.order(A, Wish(), 3)
            with pytest.raises(Unavailable, match="the quota of its namespace is used up"):
                await watched.launch(order)
            assert len(list(world.api.pods())) == 2 and not world.nodes.started
            world.api.quota = 3
            await watched.launch(order)
            await watched.exits(A, 3)
            assert [world.starts(A, rank) for rank in range(3)] == [1, 1, 1]
            await watched.runtime.forget([A])
            assert not [path for path in world.api.objects if A.task in path.rsplit("/", 1)[1].split("-")]

    run(whole, tmp_path, backend)


@pytest.mark.parametrize("backend", OTHERS)
def test_a_cluster_without_it_is_refused(backend: str, tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        async with opened(world) as watched:
            with pytest.raises(PluginError, match=f"kubernetes.gang_backend is {backend}, and the cluster"):
                await watched.runtime.list()

    run(whole, tmp_path, backend)


# -------------------------------------------------------------------------------------------------------------- kueue


@pytest.mark.parametrize("check", kueue_checks.CHECKS, ids=lambda check: check.__name__)
def test_kueue(check: Test, tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        FakeKueue(world.api, GPUS)
        await check(world)

    run(whole, tmp_path, "kueue")


def test_what_kueue_refuses_while_it_is_away_is_tried_again(tmp_path: Path) -> None:
    """Neither a create nor the change that lets a pod go is a failure of the task."""

    async def refuse(request: web.Request) -> web.StreamResponse:
        return refusal(500, "InternalError", 'failed calling webhook "mpod.kb.io"')

    async def whole(world: KubernetesWorld) -> None:
        add_backend(world)
        async with opened(world) as watched:
            world.api.on_request("POST", "/pods", refuse)
            world.api.on_request("PATCH", world.name(A), refuse)
            order = world.order(A, Wish())
            with pytest.raises(Unavailable, match="failed calling webhook"):
                await watched.launch(order)
            with contextlib.suppress(Unavailable):  # raised, or tried again later: Kueue may be quicker than we are
                await watched.launch(order)
            await watched.launch(order)
            await watched.exits(A)

    run(whole, tmp_path, "kueue")


def test_pods_that_kueue_does_not_look_after_wait(tmp_path: Path) -> None:
    """Else they would go past its quota."""

    async def whole(world: KubernetesWorld) -> None:
        add_backend(world)
        world.api.webhooks.clear()
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish()))
            assert "does not look after" in watched.runtime.obstacles(7)[A]  # type: ignore[attr-defined]
            assert not world.nodes.started

    run(whole, tmp_path, "kueue")


def test_a_node_that_no_flavor_describes_is_told(tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        add_backend(world)
        path = "/api/v1/nodes/node-0000"
        world.api.change(
            path, merged(world.api.objects[path], {"metadata": {"labels": {"nvidia.com/gpu.product": None}}})
        )
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish()))
            await watched.until(lambda told: any(isinstance(one, LaunchFailed) for one in told))
        failed = next(one for one in watched.reports if isinstance(one, LaunchFailed))
        assert failed.kind == "launch" and failed.message.endswith("no flavor describes node-0000")

    run(whole, tmp_path, "kueue", patience_ms=50)


@pytest.mark.parametrize(
    ("message", "ours"),
    [
        ("couldn't assign flavors to pod set 1a: insufficient unused quota for nvidia.com/gpu in flavor h100, 16 more "
         "needed; couldn't assign flavors to pod set 1b: untolerated taint {slow true NoSchedule <nil>} in flavor a100",
         "16 more nvidia.com/gpu needed, the flavor a100 has the taint slow, which it does not tolerate"),
        ("couldn't assign flavors to pod set 1a: insufficient quota for cpu in flavor h100, previously considered "
         "podsets requests (0) + current podset request (24) > maximum capacity (16)",
         "it asks for 24 cpu, and the queue never has more than 16"),
        ("couldn't assign flavors to pod set 1a: resource memory unavailable in ClusterQueue",
         "the queue has no memory to give: its ClusterQueue must cover it"),
        ("LocalQueue research doesn't exist", "there is no such queue in its namespace"),
        ("ClusterQueue gpus is inactive", "the queue is inactive"),
        ("something new", "something new"),
    ],
)  # fmt: skip
def test_what_kueue_says_is_told_in_words(message: str, ours: str) -> None:
    assert summarize_status(message) == ours


def test_doctor_looks_for_the_queue(tmp_path: Path) -> None:
    async def asked(world: KubernetesWorld) -> dict[str, tuple[str, str]]:
        command = [sys.executable, "-m", "ffd.cli.main", "doctor", "-o", "json", "--config", config_of(world)]
        done = await anyio.run_process(command, env={**os.environ, "FFD_STATE": str(tmp_path / "d")}, check=False)
        return {one["check"]: (one["verdict"], one["detail"]) for one in json.loads(done.stdout)}

    async def whole(world: KubernetesWorld) -> None:
        assert (await asked(world))["kueue"][0] == "fail"
        FakeKueue(world.api, GPUS)
        assert (await asked(world))["kueue"] == ("ok", "the queue default of the namespace ffd takes pods")
        with_settings(world, queue="research")
        assert (await asked(world))["kueue"] == ("fail", "the namespace ffd has no queue research")
        world.api.withheld = {"workloads"}
        lacks = "may not delete workloads.kueue.x-k8s.io, list workloads.kueue.x-k8s.io, watch workloads.kueue.x-k8s.io"
        assert (await asked(world))["rights"] == ("fail", lacks)

    run(whole, tmp_path, "kueue")


def test_a_queue_that_is_stopped_is_told(tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        add_backend(world)
        path = f"{ROOT}/namespaces/ffd/localqueues/default"
        stopped = {"type": "Active", "status": "False", "message": "ClusterQueue is stopped"}
        world.api.change(path, merged(world.api.objects[path], {"status": {"conditions": [stopped]}}))
        async with opened(world) as watched:
            found = await type(watched.runtime).checks(world.settings_table)  # type: ignore[attr-defined]
        said = "the queue default takes nothing: ClusterQueue is stopped"
        assert [(one.verdict, one.detail) for one in found if one.check == "kueue"] == [("fail", said)]

    run(whole, tmp_path, "kueue")


# ---------------------------------------------------------------------------------------------------------- podgroup


def test_a_group_without_room_holds_nothing_and_is_given_up(tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        FakePodGroups(world.api).is_full = True
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish(), 2))
            await watched.until(lambda told: len(told) == 2)
            for one in watched.reports:
                assert isinstance(one, LaunchFailed) and one.kind == "launch"
                assert one.message == "its nodes cannot take all of the gang now: 1 of 2 pods find room"
            await watched.runtime.forget([A])
        assert not world.nodes.started and not [path for path in world.api.objects if "/podgroups/" in path]

    run(whole, tmp_path, "podgroup", patience_ms=50)


def test_a_waiting_group_is_cancelled(tmp_path: Path) -> None:
    async def whole(world: KubernetesWorld) -> None:
        FakePodGroups(world.api).is_full = True
        async with opened(world) as watched:
            await watched.launch(world.order(A, Wish(), 2))
            await watched.runtime.stop(A, 2, 0, "cancelled")
            assert [one.message for one in await watched.exits(A, 2)] == ["it was stopped before it started"] * 2
            await watched.runtime.forget([A])
        assert not world.nodes.started and not [path for path in world.api.objects if "/pod" in path]

    run(whole, tmp_path, "podgroup")


def test_a_server_that_drops_the_group_is_refused(tmp_path: Path) -> None:
    """No pod starts on its own."""

    async def whole(world: KubernetesWorld) -> None:
        FakePodGroups(world.api, has_gate=False)
        async with opened(world) as watched:
            with pytest.raises(PluginError, match="drops the PodGroup of a pod without a word"):
                await watched.launch(world.order(A, Wish(), 2))
        assert not world.nodes.started

    run(whole, tmp_path, "podgroup")
