"""Test gangs with roles on the fake API server: their pods, addresses, quotas, failures and failovers."""

import asyncio
import base64
import itertools
import json
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from msgspec.structs import replace
from support.kubernetes import fake_nodes, gang_role_checks
from support.kubernetes.fake_api import error_response
from support.kubernetes.fake_kueue import FakeKueue
from support.kubernetes.fake_nodes import Life
from support.kubernetes.fake_volcano import FakeVolcano
from support.kubernetes.gang_checks import GPUS, Test, run
from support.kubernetes.gang_role_checks import CREDENTIALS, gang_of, launch, reinforcement_learning
from support.kubernetes.kubernetes_world import A, KubernetesWorld, add_backend, in_cluster
from support.kubernetes.pod_failures import CRASHES, end_of, ends_of, script
from support.waiting import eventually_async

from ffd.core.effects import Launch, Stop, Waiting
from ffd.core.spec import Gang, GangRole, Resources, Task
from ffd.errors import Unavailable
from ffd.plugins.interfaces import optional
from ffd.plugins.runtime.kubernetes.api_errors import NoQuota
from ffd.plugins.runtime.kubernetes.capacity.autoscaling import placeholder_pod
from ffd.plugins.runtime.kubernetes.capacity.resource_quota import QuotaLine, QuotaStatus, ResourceQuota, Shortage
from ffd.plugins.runtime.kubernetes.gangs.gang import BACKENDS
from ffd.plugins.runtime.kubernetes.gangs.gang_kueue import summarize_status
from ffd.plugins.runtime.kubernetes.lifecycle import late_starts
from ffd.plugins.runtime.kubernetes.manifest.inline_files import write_commands
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.manifest.task_resources import with_defaults
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings, PodTemplate, PoolSettings
from ffd.plugins.runtime.launch import Unstartable
from ffd.testing.conformance.runtime import attempt_of, exits_of, opened

pytestmark = [pytest.mark.process, pytest.mark.slow]

Json = dict[str, Any]
SETTINGS = KubernetesSettings(image="any", secrets=("*",), templates={"host": PodTemplate(host_network=True)})


def pods_of(launch: Launch, settings: KubernetesSettings = SETTINGS) -> list[Json]:
    return [pod_of(settings, launch.for_rank(rank), rank, CREDENTIALS) for rank in range(len(launch.places))]


def env_of(pod: Json) -> Json:
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in pod["spec"]["containers"][0]["env"]}


# ----------------------------------------------------------------------------------------------------------- manifests


@pytest.mark.full
def test_each_pod_has_only_what_its_role_declares() -> None:
    settings = SETTINGS

    def fields(name: str, resources: Resources) -> Json:
        request = with_defaults(settings, Task("a", "command", resources=replace(resources, tolerate=(name,))), "team")
        own = {"env": {"NAME": name}, "files": {f"{name}.txt": name}, "secrets": {"KEY": f"{name}/key"}}
        return {"image": name, "resources": request, **own}

    server = {**fields("server", Resources(cpu_millis=500)), "ports": ("http",), "restart_count": 2}
    trainer = {**fields("trainer", Resources(gpu_count=8)), "launcher": "torchrun"}
    pods = pods_of(gang_of(("server", [0], server), ("trainer", [0, 1], trainer)), settings)
    for pod, own, other in zip(pods, ["server", "trainer", "trainer"], ["trainer", "server", "server"], strict=True):
        spec, env = pod["spec"], env_of(pod)
        (container,) = spec["containers"]
        assert pod["metadata"]["labels"]["ffd/gang-role"] == container["image"] == container["command"][-1] == own
        assert env["FFD_ROLE"] == env["NAME"] == env["FFD_FILE_0"] == env["KEY"]["secretKeyRef"]["name"] == own
        assert [each["key"] for each in spec["tolerations"]] == ["nvidia.com/gpu", own]
        assert other not in json.dumps(container["command"]) and len(spec["initContainers"]) == 1
        is_server = own == "server"
        assert container["resources"]["requests"] == ({"cpu": "400m"} if is_server else {"nvidia.com/gpu": "8"})
        assert not is_server or spec["initContainers"][0]["resources"]["requests"]["cpu"] == "100m"  # the rest
        assert ("torchrun" in container["command"]) != is_server
        assert json.loads(env["FFD_STAGING_0"]).get("service") == ({"restart_count": 2} if is_server else None)


@pytest.mark.parametrize("template", ["", "host"])
def test_addresses_agree_and_no_two_listeners_share_a_port(template: str) -> None:
    rng = random.Random(0)
    for number in range(20):
        services = [(f"s{k}", [0] * rng.randint(1, 3), {"ports": ("a", "b")[: rng.randint(1, 2)]}) for k in range(2)]
        roles = rng.sample([*services, ("trainer", [0] * rng.randint(1, 3), {})], 3)
        launch = replace(gang_of(*roles), template=template, attempt=attempt_of("a", number + 1))
        pods, ports = pods_of(launch), []
        envs, hosts = [*map(env_of, pods)], [f"{pod['spec']['hostname']}.{pod['spec']['subdomain']}" for pod in pods]
        for role in launch.roles:
            first, *others = (envs[rank] for rank in role.ranks)
            own_name = hosts[role.first_rank] if template else pods[role.first_rank]["spec"]["hostname"]
            assert first["MASTER_ADDR"] == first["PET_MASTER_ADDR"] == (own_name if others else "localhost")
            masters = {(env["MASTER_ADDR"], env["MASTER_PORT"]) for env in others}
            assert masters <= {(hosts[role.first_rank], first["MASTER_PORT"])}
            ports.append(first["MASTER_PORT"])
            for name in role.ports:
                addresses = ",".join(f"{hosts[rank]}:{envs[rank][f'FFD_PORT_{name}']}" for rank in role.ranks)
                assert {env[f"FFD_ADDRS_{role.name}_{name}"] for env in envs} == {addresses}
                ports += [envs[rank][f"FFD_PORT_{name}"] for rank in role.ranks]
        assert len(set(ports)) == len(ports) and all(15_000 <= int(port) < 32_768 for port in ports)
        reserved = [str(each["hostPort"]) for pod in pods for each in pod["spec"]["containers"][0].get("ports", ())]
        assert sorted(reserved) == (sorted(ports) if template else [])


def test_the_ports_of_a_large_gang_stay_below_those_of_outgoing_connections() -> None:
    launch = gang_of(("server", [0] * 1_000, {"ports": tuple("abcd")}))
    assert int(env_of(pod_of(SETTINGS, launch.for_rank(999), 999, CREDENTIALS))["FFD_PORT_d"]) < 32_768


@pytest.mark.parametrize("is_on_volume", [False, True])
def test_a_restarted_service_keeps_its_changes_to_inline_files(is_on_volume: bool, tmp_path: Path) -> None:
    launch = gang_of(("server", [0], {"ports": ("http",), "restart_count": 1, "files": {"state": "new"}})).for_rank(0)
    script = "\n".join([*write_commands(launch, [str(tmp_path)] * is_on_volume), "cat state; printf changed >state"])
    env = {**launch.identity(), "FFD_RANK": "0", "FFD_FILE_0": "new", "FFD_SPOOL_DIR": str(tmp_path)}
    for content in (b"new", b"changed"):
        assert subprocess.check_output(["/bin/sh", "-euc", script], cwd=tmp_path, env=env) == content


def test_a_gang_that_cannot_get_its_addresses_is_refused() -> None:
    huge = gang_of(("server", [0] * 2_000, {"ports": tuple("abcdefgh")}))
    with pytest.raises(Unstartable, match="have 16001 ports in total, but the limit is 14000"):
        pod_of(SETTINGS, huge.for_rank(0), 0, CREDENTIALS)


def test_the_placeholder_of_roles_on_one_node_requests_their_sum() -> None:
    pool = PoolSettings(node_selector={"a": "b"}, max_nodes_count=1, allocatable={"cpu": 8, "memory": "1Gi"})
    trainer = GangRole("trainer", 1, Resources(gpu_count=4, memory_bytes=100, tolerate=("spot", "slow")))
    server = GangRole("server", 3, Resources(gpu_count=1, cpu_millis=500, shm_bytes=10, tolerate=("spot",)))
    waiting = Waiting(trainer.resources, Gang(replicas=4, roles=(trainer, server)), 1, pool="p")
    spec = placeholder_pod(replace(SETTINGS, pools={"p": pool}), waiting)["spec"]
    limits = {"nvidia.com/gpu": "7", "memory": "130"}
    assert spec["containers"][0]["resources"] == {"requests": {**limits, "cpu": "1.500"}, "limits": limits}
    assert [each["key"] for each in spec["tolerations"]] == ["nvidia.com/gpu", "spot"]


# ------------------------------------------------------------------------------------------------------- gang backends


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize(
    ("backend", "check"),
    [
        ("kueue", gang_role_checks.kueue_groups_pods_that_reserve_different_host_ports),
        *((name, gang_role_checks.unequal_pods_start_together_and_leave_nothing) for name in ("ffd", "podgroup")),
        *(("kueue", check) for check in gang_role_checks.KUEUE_CHECKS),
        *(("volcano", check) for check in gang_role_checks.QUEUE_CHECKS),
    ],
)
def test_backends_handle_unequal_pods(backend: str, check: Test, tmp_path: Path) -> None:
    async def scenario(world: KubernetesWorld) -> None:
        queue = {"kueue": FakeKueue, "volcano": FakeVolcano}.get(backend)
        queue(world.api, GPUS) if queue else add_backend(world)
        await check(world)

    run(scenario, tmp_path, backend)


def test_kueues_message_includes_the_earlier_pod_sets() -> None:
    message = (
        "couldn't assign flavors to pod set 1a: insufficient quota for cpu in flavor h100, previously considered "
        "podsets requests (12) + current podset request (8) > maximum capacity (16)"
    )
    assert summarize_status(message) == "the task's gang roles request 12 + 8 cpu, but the queue allows at most 16"


@pytest.mark.safety
@pytest.mark.parametrize("backend", BACKENDS)
def test_the_next_leader_completes_a_gang_with_the_same_addresses_and_each_roles_secrets(
    backend: str, tmp_path: Path
) -> None:
    secret = {"secrets": {"KEY": "key"}, "secret_values": {"KEY": "value"}}
    gang = gang_of(("trainer", [0], {}), ("server", [1, 1], {"ports": ("http",), **secret}))

    async def reject(request: web.Request) -> web.StreamResponse:
        return error_response(503, "ServiceUnavailable", "not now")

    async def scenario(world: KubernetesWorld) -> None:
        async def reject_the_next(request: web.Request) -> None:
            world.api.on_request("POST", "/pods", reject)

        add_backend(world)
        world.api.on_request("POST", "/pods", reject_the_next)
        async with opened(world) as watched:
            with pytest.raises(Unavailable, match="not now"):
                await launch(watched, replace(gang, template="host"))
        assert len(list(world.api.pods())) == 2 and not world.nodes.started
        async with opened(world) as watched:
            await launch(watched, replace(gang, template="host"))
            await watched.started(A, 3)
        assert len({env_of(pod)["FFD_ADDRS_server_http"] for pod in world.api.pods()}) == 1
        assert all(pod["spec"]["containers"][0]["ports"] for pod in world.api.pods())
        secrets = [item for path, item in world.api.objects.items() if "/secrets/" in path]
        values = {each["metadata"]["ownerReferences"][0]["name"]: each["data"] for each in secrets}
        assert values == {world.name(A, rank): {"KEY": base64.b64encode(b"value").decode()} for rank in (1, 2)}

    run(scenario, tmp_path, backend, templates=SETTINGS.templates)


# ------------------------------------------------------------------------------------------------------------ failures


@in_cluster
async def test_a_taint_is_judged_by_the_tolerations_of_the_role_on_that_node(world: KubernetesWorld) -> None:
    taints = {"spec": {"taints": [{"key": "spot", "effect": "NoSchedule"}]}}
    await world.nodes.call("PATCH", "/api/v1/nodes/node-0001", taints, "application/merge-patch+json")
    async with opened(world) as watched:
        await launch(watched, gang_of(("a", [0], {}), ("b", [1], {"resources": Resources(tolerate=("spot",))})))
        await watched.started(A, 2)


@in_cluster
async def test_a_spared_service_keeps_its_pod_until_the_second_stop(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launch(watched, gang_of(("server", [0], {"ports": ("http",)}), ("trainer", [1], {})))
        await watched.started(A, 2)
        await optional.stop(watched.runtime, Stop(A, 2, 1000, "preempted", spared=(0,)))
        assert [each.rank for each in await watched.exits(A)] == [1]
        assert [each.rank for each in await watched.runtime.list()] == [0]
        await optional.stop(watched.runtime, Stop(A, 2, 1000, "preempted"))
        await watched.until(lambda reports: any(each.rank == 0 for each in exits_of(reports, A)))


@pytest.mark.parametrize("is_same_role", [False, True])
def test_only_a_late_pod_of_the_same_role_is_blamed_for_a_crash(
    is_same_role: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_starts, "SKEW_S", 0)
    roles = [("server", [0, 1], {})] if is_same_role else [("server", [0], {}), ("trainer", [1], {})]

    async def scenario(world: KubernetesWorld) -> None:
        script(world, CRASHES, Life(fault="ContainerCreating"))
        async with opened(world) as watched:
            await launch(watched, gang_of(*roles))
            await watched.started(A)
            await world.nodes.finish(world.name(A, 0))
            await end_of(watched, 0)
            await watched.runtime.stop(A, 2, 0, "error")
            assert (await end_of(watched, 1)).kind == ("launch" if is_same_role else "")

    run(scenario, tmp_path, "ffd")


@pytest.mark.parametrize("ranks", list(itertools.permutations(range(3)))[1:], ids=str)
def test_the_next_leader_reports_exits_in_the_order_in_which_they_happened(
    ranks: tuple[int, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first two replicas exit while no daemon runs, and then the node of the third is removed."""

    async def scenario(world: KubernetesWorld) -> None:
        script(world, Life(waits=True), CRASHES, Life(waits=True))
        async with opened(world) as watched:
            await launch(watched, gang_of(*((f"r{rank}", [rank], {}) for rank in range(3))))
            await watched.started(A, 3)
        for minute, rank in enumerate(ranks[:2]):
            monkeypatch.setattr(fake_nodes, "now_in_seconds", f"2030-01-01T00:0{minute}:00Z".__str__)
            await world.nodes.finish(world.name(A, rank))
        await world.nodes.call("DELETE", f"/api/v1/nodes/node-000{ranks[2]}")
        async with opened(world) as watched:
            await watched.until(lambda _: len(ends_of(watched)) == 3)
            assert tuple(ends_of(watched)) == ranks

    run(scenario, tmp_path, "ffd")


@in_cluster
async def test_why_names_the_role_whose_pod_cannot_start(world: KubernetesWorld) -> None:
    script(world, Life(fault="ErrImagePull"), Life(fault="ContainerCreating"))
    async with opened(world) as watched:
        await launch(watched, gang_of(("server", [0], {}), ("trainer", [1], {})))

        async def is_explained() -> bool:
            reason = watched.runtime.obstacles(7).get(A, "")  # type: ignore[attr-defined]
            is_known = all(each.outcome.message for each in watched.runtime._replicas())  # type: ignore[attr-defined]
            return is_known and reason.startswith("gang role server: the image cannot be pulled")

        await eventually_async(is_explained)


# ------------------------------------------------------------------------------------------------------- ResourceQuota


class Quota:
    """A ResourceQuota that admits pods as the API server does, and answers the requests of a `QuotaLine`."""

    def __init__(self, hard: dict[str, int], used: dict[str, int]) -> None:
        self.hard, self.used = hard, used

    async def call(self, *_: object) -> ResourceQuota:
        hard, used = ({name: str(amount) for name, amount in each.items()} for each in (self.hard, self.used))
        return ResourceQuota(QuotaStatus(hard, used))

    async def try_gang(self, line: QuotaLine, gang: Launch, costs: dict[str, dict[str, int]]) -> str:
        """Return "started", "rejected" (after some pods were created), "waits" or "failed"."""
        used, ranks = dict(self.used), range(len(gang.places))
        try:
            await line.check_turn(gang, "ffd", len(ranks))
            for rank in (rank for batch in line.batches(gang, "ffd", ranks) for rank in batch):
                cost = costs[gang.for_rank(rank).role.name]
                used = {name: amount + cost[name] for name, amount in used.items()}
                if over := [name for name in used if cost[name] and used[name] > self.hard[name]]:
                    asked, most = (",".join(f"{name}={each[name]}" for name in over) for each in (cost, self.hard))
                    error = NoQuota(f"exceeded quota: q, requested: {asked}, used: any, limited: {most}")
                    line.record_rejection(gang.for_rank(rank), "ffd", error)
                    return "rejected"
        except NoQuota:
            return "waits"
        except Unstartable:
            return "failed"
        return "started"


def test_a_gang_under_a_quota_soon_stops_creating_pods_and_fails_only_if_it_can_never_fit() -> None:
    async def check(rng: random.Random) -> str:
        resources = ["cpu", "requests.nvidia.com/gpu"]
        gang = gang_of(*((f"r{k}", [0] * rng.randint(1, 3), {}) for k in range(rng.randint(1, 8))))
        costs = {role.name: {name: rng.choice([0, 1, 8]) for name in resources} for role in gang.roles}
        total = {name: sum(role.replicas * costs[role.name][name] for role in gang.roles) for name in resources}
        hard = {name: max(1, total[name] + rng.randint(-2, 8)) for name in resources}
        quota = Quota(hard, {name: rng.randint(0, hard[name]) for name in resources})
        line, fits = QuotaLine(quota, print), all(total[name] <= hard[name] for name in resources)
        for is_empty in (False, True):
            for _ in range(2 * len(gang.roles) ** 2 + 1):
                if (result := await quota.try_gang(line, gang, costs)) != "rejected":
                    break
            has_room = all(total[name] + quota.used[name] <= hard[name] for name in resources)
            assert result in ({"started"} if has_room else {"waits"} if fits else {"failed", is_empty or "waits"})
            quota.used = dict.fromkeys(resources, 0)
        return result

    async def scenario() -> set[str]:
        return {await check(random.Random(seed)) for seed in range(200)}

    assert asyncio.run(scenario()) == {"started", "failed"}


def test_a_gang_that_waits_for_gpus_holds_back_a_gang_whose_service_needs_them() -> None:
    shortage = Shortage("q", {"requests.nvidia.com/gpu": "8"})
    assert shortage.blocks(gang_of(("client", [0], {}), ("server", [0], {"resources": Resources(gpu_count=1)})))
    assert not shortage.blocks(gang_of(("client", [0], {}), ("server", [0], {})))


@in_cluster
async def test_roles_that_exceed_a_quota_together_fail_and_hold_nothing(world: KubernetesWorld) -> None:
    world.api.quota = 4
    async with opened(world) as watched:
        for _ in range(2):
            with pytest.raises(Unavailable, match="resource quota is exhausted"):
                await launch(watched, reinforcement_learning())
            assert not list(world.api.pods())
        assert await gang_role_checks.failures_of(watched, reinforcement_learning()) == {
            "the gang requests 1 x 1 + 1 x 1 + 3 x 1 pods, but the namespace quota few allows only 4"
        }
    assert not list(world.api.pods()) and not world.nodes.started
