"""Which GPUs the local runtime uses, and which ones a task sees."""

import asyncio

import msgspec
import pytest
from support.conformance.gpu_machine import NONE, OMITTED, ONE, PRINT, machine
from support.conformance.runtime_worlds import A, LocalWorld, launch_of, log_of

from ffd.compiler.compile import compile_document
from ffd.core.model import Place
from ffd.plugins.runtime.local.host.machine import this_machine
from ffd.testing.conformance.runtime import Wish, attempt_of, opened

pytestmark = pytest.mark.process

__all__ = ["machine"]  # fixtures

SAME = ["H100, 81559, 0, , Disabled, GPU-aa0", "H100, 81559, 1, , Disabled, GPU-aa1"]
MIXED = ["T400, 2048, 0, , Disabled, GPU-t", "H100, 81559, 1, , Disabled, GPU-h"]
CUT = ["H100, 81559, 0, , Enabled, GPU-a", "H100, 81559, 1, , Enabled, GPU-b"]


@pytest.mark.parametrize(
    ("gpus", "visible", "order", "expected"),
    [
        (SAME, None, None, "GPU-aa0 GPU-aa1"),
        (SAME, "1", None, "GPU-aa1"),
        (SAME, "1, 0", None, "GPU-aa0 GPU-aa1"),
        (SAME, "GPU-aa1", None, "GPU-aa1"),
        (SAME, "GPU-aa", None, ""),  # an ambiguous prefix
        (SAME, "", None, ""),
        (SAME, "NoDevFiles", None, ""),
        (SAME, "1,-1,0", None, "GPU-aa1"),
        (SAME, "2,0", None, ""),
        (MIXED, "0", None, "GPU-h"),
        (MIXED, "0", "PCI_BUS_ID", "GPU-t"),
        (MIXED, "GPU-t", None, "GPU-t"),
        (CUT, "1", None, "MIG-b0"),
        (CUT, "MIG-a1", None, "MIG-a1"),
    ],
)
def test_inventory_has_only_the_daemons_visible_devices(tmp_path, machine, gpus, visible, order, expected):
    machine(gpus, visible, order)
    node, devices = this_machine(tmp_path)
    assert [*devices.gpus, *devices.mig.get("1g.10gb", ())] == expected.split()
    assert node.gpu_count + sum(node.mig.values()) == len(expected.split())


@pytest.mark.parametrize(
    ("visible", "settings", "resources", "expected"),
    [
        (None, {}, OMITTED, "unset"),
        (None, {}, NONE, ""),
        (None, {"hide_unrequested_gpus": True}, OMITTED, ""),
        (None, {"hide_unrequested_gpus": True}, ONE, "0"),
        ("1", {}, ONE, "1"),
        ("1", {}, OMITTED, "1"),
        ("1", {}, NONE, ""),
        ("1", {"pretend": "1x8:H100"}, ONE, "1"),
        ("", {"pretend": "1x8:H100"}, ONE, ""),
    ],
)
def test_task_sees_the_right_gpus(tmp_path, machine, visible, settings, resources, expected):
    machine(SAME, visible)
    world, place = LocalWorld(tmp_path, **settings), Place("here", gpus=(0,) * resources.gpu_count)

    async def run() -> None:
        async with opened(world) as watched:
            await watched.runtime.inventory()
            await watched.launch(launch_of(A, script=PRINT, resources=resources, places=(place,)))
            await watched.exits(A)

    asyncio.run(run())
    assert log_of(world).decode() == f"[{expected}]\n"


CHOICE, ZERO = {"env": {"CUDA_VISIBLE_DEVICES": "1"}}, {"resources": {"gpus": 0}}


@pytest.mark.parametrize(
    ("defaults", "own", "is_hidden", "expected"),
    [
        ({}, ZERO | CHOICE, False, "1"),
        (ZERO, CHOICE, False, "1"),
        (CHOICE, ZERO | CHOICE, False, "1"),
        (CHOICE, ZERO, False, ""),
        (CHOICE, ZERO | {"env": {"OTHER": "1"}}, False, ""),
        ({}, ZERO | CHOICE, True, ""),
    ],
)
def test_only_a_tasks_own_variable_overrides_zero_gpus(tmp_path, machine, defaults, own, is_hidden, expected):
    machine(SAME, None)
    (task,) = compile_document({"defaults": defaults, "tasks": {"t": {"run": PRINT, **own}}}).spec.tasks
    world = LocalWorld(tmp_path, hide_unrequested_gpus=is_hidden)

    async def run() -> None:
        async with opened(world) as watched:
            await watched.launch(launch_of(A, script=PRINT, resources=task.resources, env=task.env))
            await watched.exits(A)

    asyncio.run(run())
    assert log_of(world).decode() == f"[{expected}]\n"


def test_only_a_gang_roles_own_variable_overrides_its_zero_gpus():
    roles = {"inherits": {"run": PRINT, **ZERO}, "sets": {"run": PRINT, **ZERO, **CHOICE}}
    (task,) = compile_document({"tasks": {"t": {"roles": roles, **CHOICE}}}).spec.tasks
    assert [role.resources.is_cpu_only for role in task.gang.roles] == [True, False]


@pytest.mark.parametrize("is_hidden", [False, True])
def test_task_that_omits_gpus_causes_a_warning_beside_one_that_holds_some(tmp_path, machine, caplog, is_hidden):
    machine(SAME, None)
    world = LocalWorld(tmp_path, hide_unrequested_gpus=is_hidden)

    async def is_warned(watched, name, resources=OMITTED) -> bool:
        await watched.launch(launch_of(attempt_of(name), script="true", resources=resources))
        await watched.exits(attempt_of(name))
        in_log = b"hide_unrequested_gpus" in log_of(world, attempt_of(name))
        assert in_log == (f"test.7/{name} does not set `resources.gpus`" in caplog.text)
        return in_log

    async def run() -> None:
        holder = msgspec.structs.replace(world.order(A, Wish(waits=True)), resources=ONE)
        async with opened(world) as watched:
            assert not await is_warned(watched, "before")
            await watched.launch(holder)
            await world.ready(A, 0)
            assert await is_warned(watched, "beside") != is_hidden
            assert not await is_warned(watched, "explicit", NONE)
        async with opened(world) as watched:
            (found,) = await watched.runtime.list()
            await watched.launch(msgspec.structs.replace(holder, report_only=True))
            assert await is_warned(watched, "restarted") != is_hidden
            await world.finish(found)
            await watched.exits(A)
            assert not await is_warned(watched, "after")

    asyncio.run(run())


def test_wsl_has_gpus_although_its_tools_are_not_on_the_path(tmp_path, machine, monkeypatch):
    machine(SAME, None)
    monkeypatch.setenv("PATH", str(tmp_path / "empty"))
    monkeypatch.setattr("ffd.plugins.runtime.local.host.machine.WSL_TOOLS", str(tmp_path))
    assert this_machine(tmp_path)[0].gpu_count == 2
