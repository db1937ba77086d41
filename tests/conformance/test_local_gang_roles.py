"""The variables, ports, files and GPUs of gang roles on the local runtime."""

import os
import random
import socket
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.conformance.runtime_worlds import A, LocalWorld, in_loop, launch_of, log_of

from ffd.core.effects import Launch, RoleLaunch
from ffd.core.model import AttemptId, Place
from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.core.spec import Resources
from ffd.plugins.runtime.gang_roles import port_count, role_variables
from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.runtime.local import reserved_ports
from ffd.plugins.runtime.local.records import name_of
from ffd.plugins.runtime.local.reserved_ports import ReservedPorts
from ffd.testing.conformance.runtime import Wish, attempt_of, opened

pytestmark = pytest.mark.process


def gang_of(attempt: AttemptId, *roles: RoleLaunch, **fields: Any) -> Launch:
    return launch_of(attempt, roles[-1].ranks.stop, roles=roles, **fields)


@pytest.mark.parametrize("seed", range(20))
def test_addresses_are_unique_and_agree_with_the_ports(seed: int) -> None:
    chance, roles = random.Random(seed), []
    for number in range(chance.randint(1, 8)):
        first, ports = roles[-1].ranks.stop if roles else 0, tuple(chance.sample(["a", "b", "c"], chance.randint(0, 3)))
        roles.append(RoleLaunch(f"r{number}", first, chance.randint(1, 4), ports=ports))
    gang = gang_of(A, *roles)
    hosts, numbers = [f"h{rank}" for rank in range(len(gang.places))], range(100, 100 + port_count(gang))
    envs = [role_variables(gang.for_rank(rank), rank, hosts, numbers) for rank in range(len(hosts))]
    used = []
    for role in roles:
        own, names = [envs[rank] for rank in role.ranks], [hosts[rank] for rank in role.ranks]
        assert [env["NODE_RANK"] for env in own] == [str(index) for index in range(role.replicas)]
        ((address, port, count),) = {(env["MASTER_ADDR"], env["MASTER_PORT"], env["NNODES"]) for env in own}
        assert (address, count) == (names[0], str(role.replicas))
        used += [port, *(env[f"FFD_PORT_{name}"] for env in own for name in role.ports)]
        for name in role.ports:
            expected = ",".join(f"{host}:{env[f'FFD_PORT_{name}']}" for host, env in zip(names, own, strict=True))
            assert {env[f"FFD_ADDRS_{role.name}_{name}"] for env in envs} == {expected}
    assert sorted(map(int, used)) == list(numbers)


def test_only_the_head_of_a_launcher_has_an_address() -> None:
    gang = gang_of(A, RoleLaunch("model", 0, 2, ports=("http",), launcher="ray"))
    assert role_variables(gang.for_rank(1), 1, ["a", "b"], [1, 2, 3])["FFD_ADDRS_model_http"] == "a:2"


def test_ports_stay_reserved_until_they_are_released(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reserved_ports, "PORTS", range(1, 7))
    monkeypatch.setattr(reserved_ports, "_is_free", lambda port: port != 3)
    first, second, third = map(attempt_of, "abc")
    taken = ReservedPorts(str(tmp_path)).assign(first, 3)
    ports = ReservedPorts(str(tmp_path))  # The daemon has restarted.
    assert sorted(ports.assign(second, 2) + taken) == [1, 2, 4, 5, 6]
    assert ports.assign(first, 3) == taken
    with pytest.raises(Unstartable, match="needs 3 ports, but only 0 from 1 to 6 are free"):
        ports.assign(third, 3)
    ports.keep_only({second})
    assert sorted(ports.assign(third, 3)) == sorted(taken)
    ports.release(second)
    ports.release(third)
    assert not list((tmp_path / "ports").iterdir())


@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_a_port_that_another_program_uses_is_not_assigned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, family: int, host: str
) -> None:
    with socket.create_server((host, 0), family=family) as server, pytest.raises(Unstartable):
        port = server.getsockname()[1]
        monkeypatch.setattr(reserved_ports, "PORTS", range(port, port + 1))
        ReservedPorts(str(tmp_path)).assign(A, 1)


@pytest.mark.safety
@in_loop
async def test_each_rank_gets_the_variables_secrets_files_and_gpus_of_its_role(world: LocalWorld) -> None:
    script = """echo $FFD_RANK $FFD_ROLE $NODE_RANK/$NNODES $WORLD_SIZE ${OWN-none} ${KEY-none} *.txt \\
        ${CUDA_VISIBLE_DEVICES-none} $(cat $FFD_HOSTFILE); echo $MASTER_PORT"""
    secret = {"secrets": {"KEY": "a/b"}, "secret_values": {"KEY": "hunter-22"}}
    gpus = Resources(gpu_count=2, gpu_millis=1000)
    roles = (
        RoleLaunch("judge", 0, 1, script=script, env={"OWN": "j"}, files={"j.txt": ""}, **secret),
        RoleLaunch("trainer", 1, 2, script=script, resources=gpus, files={"t.txt": ""}),
    )
    places = (Place("here"), Place("here", (0, 1)), Place("here", (2, 3)))
    async with opened(world) as watched:
        await watched.launch(gang_of(A, *roles, places=places))
        await watched.exits(A, 3)
        await watched.runtime.forget([A])
    lines, ports = zip(*(log_of(world, A, rank).decode().splitlines()[-2:] for rank in range(3)), strict=True)
    assert lines == (
        "0 judge 0/1 1 j *** j.txt none 127.0.0.1 slots=1",
        "1 trainer 0/2 4 none none t.txt 0,1 127.0.0.1 slots=4",
        "2 trainer 1/2 4 none none t.txt 2,3 127.0.0.1 slots=4",
    )
    assert ports[0] != ports[1] == ports[2]
    assert not list((world.state_dir / "runs/ports").iterdir())


@in_loop
async def test_roles_cannot_have_different_files_at_one_shared_path(world: LocalWorld) -> None:
    role = RoleLaunch("a", 0, 1, script="true", files={"main.py": "a"})
    other = msgspec.structs.replace(role, name="b", first_rank=1, files={"./main.py": "b"})
    async with opened(world) as watched:
        await watched.launch(gang_of(A, role, other, base_dir=str(world.directory)))
        await watched.until(lambda reports: len(reports) == 2)
    for report in watched.reports:
        assert isinstance(report, LaunchFailed) and "the gang roles a and b share a working directory" in report.message


@in_loop
async def test_exits_during_an_outage_are_reported_in_their_order(world: LocalWorld) -> None:
    """The order tells a service that failed its trainer from one that only ended after it."""
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish(), 3))
        await watched.exits(A, 3)
    for rank, ended_at_s in enumerate((3000, 1000, 2000)):
        os.utime(world.state_dir / "runs/live" / name_of((A, rank)), (ended_at_s, ended_at_s))
    async with opened(world) as watched:
        await watched.runtime.list()
        await watched.exits(A, 3)
    assert [each.rank for each in watched.reports if isinstance(each, ReplicaExited)] == [1, 2, 0]
