"""Tests for hardware detection, pretend nodes and the configurable behavior of virtual replicas."""

import asyncio
import contextlib
import os
from pathlib import Path

import pytest
from support.conformance.runtime_worlds import launch_of

from ffd.core.model import Node, Place
from ffd.core.reports import InventoryReported, ReplicaExited
from ffd.errors import Refusal
from ffd.plugins.runtime.gpu_models import short_model
from ffd.plugins.runtime.local.host import cgroup
from ffd.plugins.runtime.local.host.machine import this_machine
from ffd.plugins.runtime.local.runtime import LocalRuntime
from ffd.plugins.runtime.virtual.runtime import VirtualCluster, VirtualRuntime
from ffd.plugins.support.pretend import parse_pretend
from ffd.plugins.support.simulated_task import Behaviour, behavior_from_env
from ffd.testing.conformance.runtime import attempt_of

pytestmark = pytest.mark.process

A = attempt_of("a")


# ------------------------------------------------------------------------------------------------------- this machine


def test_local_node_reports_the_machine_resources(tmp_path: Path) -> None:
    node, _ = this_machine(tmp_path)
    assert node.cpu_millis == 1000 * len(os.sched_getaffinity(0))
    assert node.slot_count == max(16, 4 * len(os.sched_getaffinity(0)))
    assert node.memory_bytes > 100 << 20
    assert node.disk_bytes > 100 << 20
    assert node.name
    assert this_machine(tmp_path, 3)[0].slot_count == 3


SMI = """#!/bin/sh
echo "$@" > {arguments}
cat <<END
{lines}
END
exit {code}
"""


def fake_driver(directory: Path, monkeypatch: pytest.MonkeyPatch, lines: str, code: int = 0) -> None:
    """Put a fake nvidia-smi on PATH that prints `lines` and exits with `code`."""
    tool = directory / "nvidia-smi"
    tool.write_text(SMI.format(arguments=directory / "arguments", lines=lines, code=code))
    tool.chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")


@pytest.mark.parametrize(
    ("lines", "code", "expected"),
    [
        ("NVIDIA H100 80GB HBM3, 81559\nNVIDIA H100 80GB HBM3, 81559", 0, ("H100", 2, 81559 << 20)),
        ("NVIDIA A100-SXM4-40GB, 40960\nNVIDIA A100-SXM4-80GB, 81920", 0, ("A100", 2, 40960 << 20)),
        ("Tesla T4, 15360", 0, ("T4", 1, 15360 << 20)),
        ("No devices were found", 0, ("", 0, 0)),
        ("NVIDIA H100, 81559", 14, ("H100", 1, 81559 << 20)),  # Exit code 14 only warns of a corrupt infoROM.
        ("NVIDIA-SMI has failed", 9, ("", 0, 0)),
        ("NVIDIA DGX Display, 4096\nNVIDIA A100-SXM4-80GB, 81920", 0, ("A100", 1, 81920 << 20)),
    ],
)
def test_gpus_are_detected_from_nvidia_smi(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lines: str, code: int, expected: tuple[str, int, int]
) -> None:
    fake_driver(tmp_path, monkeypatch, lines, code)
    node, _ = this_machine(tmp_path)
    assert (node.gpu_type, node.gpu_count, node.gpu_memory_bytes) == expected
    assert "--query-gpu=name,memory.total" in (tmp_path / "arguments").read_text()


def test_unified_memory_gpu_reports_all_system_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_driver(tmp_path, monkeypatch, "NVIDIA GB10, [N/A]")
    node, _ = this_machine(tmp_path)
    assert node.gpu_memory_bytes == node.memory_bytes


def test_gpu_detection_is_retried_after_a_driver_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_driver(tmp_path, monkeypatch, "NVIDIA-SMI has failed", code=9)
    monkeypatch.setattr("ffd.plugins.runtime.local.runtime.GPU_RETRY_INTERVAL_S", 0.01)

    async def check() -> None:
        runtime = LocalRuntime(tmp_path / "state")
        async with contextlib.aclosing(runtime.watch()) as watched:
            (node,) = await runtime.inventory()
            assert node.gpu_count == 0
            fake_driver(tmp_path, monkeypatch, "NVIDIA H100, 81559")
            async for reports in watched:
                assert [report.nodes[0].gpu_count for report in reports] == [1]
                break
        await runtime.close()

    asyncio.run(check())


@pytest.mark.parametrize(
    ("files", "cpu_millis", "memory_bytes"),
    [
        ({}, 0, 0),
        ({"cpu.max": "max 100000", "memory.max": "max"}, 0, 0),
        ({"cpu.max": "150000 100000", "job/memory.max": "1000", "memory.max": "2000"}, 1500, 1000),
    ],
)
def test_cgroup_cpu_and_memory_limits_are_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], cpu_millis: int, memory_bytes: int
) -> None:
    (tmp_path / "self").write_text("0::/job\n")
    (tmp_path / "groups/job").mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "groups" / name).write_text(text)
    monkeypatch.setattr(cgroup, "MEMBERSHIP", tmp_path / "self")
    monkeypatch.setattr(cgroup, "ROOT", tmp_path / "groups")
    assert (cgroup.cpu_millis(), cgroup.memory_bytes()) == (cpu_millis, memory_bytes)


def test_mig_slices_and_numa_nodes_are_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tool = tmp_path / "nvidia-smi"
    tool.write_text(
        """#!/bin/sh
if [ "$1" = -L ]; then
    echo "GPU 0: NVIDIA A100-SXM4-40GB (UUID: GPU-0)"
    echo "  MIG 3g.20gb     Device  0: (UUID: MIG-a)"
    echo "  MIG 1g.5gb      Device  1: (UUID: MIG-b)"
    echo "  MIG 1g.5gb      Device  2: (UUID: MIG-c)"
    echo "GPU 1: NVIDIA A100-SXM4-40GB (UUID: GPU-1)"
else
    echo "NVIDIA A100-SXM4-40GB, 40960, 0, 00000000:07:00.0, Enabled, GPU-a"
    echo "NVIDIA A100-SXM4-40GB, 40960, 1, 00000000:0F:00.0, Disabled, GPU-b"
    echo "NVIDIA A100-SXM4-40GB, 40960, 2, 00000000:1F:00.0, Disabled, GPU-c"
fi
"""
    )
    tool.chmod(0o755)
    for bus, numa in (("0000:0f:00.0", 1), ("0000:1f:00.0", 0)):
        (tmp_path / bus).mkdir()
        (tmp_path / bus / "numa_node").write_text(f"{numa}\n")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr("ffd.plugins.runtime.local.host.machine.PCI_DEVICES", tmp_path)
    node, devices = this_machine(tmp_path)
    assert (node.gpu_count, node.numa, node.mig) == (2, (1, 0), {"3g.20gb": 1, "1g.5gb": 2})
    assert devices.visible(Place("n", (0, 1)), "") == "GPU-b,GPU-c"
    assert devices.visible(Place("n", mig=(1, 0)), "1g.5gb") == "MIG-c,MIG-b"
    monkeypatch.setattr("ffd.plugins.runtime.local.host.machine.PCI_DEVICES", tmp_path / "elsewhere")
    assert this_machine(tmp_path)[0].numa == ()


def test_without_a_driver_there_are_no_gpus(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert this_machine(tmp_path)[0].gpu_count == 0


@pytest.mark.parametrize(("name", "model"), [("NVIDIA RTX A6000", "A6000"), ("Quadro", "Quadro"), ("A B", "A-B")])
def test_gpu_model_names_are_shortened(name: str, model: str) -> None:
    assert short_model(name) == model


# ------------------------------------------------------------------------------------------------------------- pretend


def test_pretend_nodes_match_the_specification() -> None:
    nodes = parse_pretend("40x8:H100")
    assert len(nodes) == 40
    assert [node.name for node in nodes] == sorted({node.name for node in nodes})
    assert {(node.gpu_type, node.gpu_count, node.rdma) for node in nodes} == {("H100", 8, True)}
    racks = [node.labels["rack"] for node in nodes]
    assert [racks.count(rack) for rack in dict.fromkeys(racks)] == [16, 16, 8]
    assert {node.labels["block"] for node in nodes} == {"block-00"}
    assert all(node.cpu_millis and node.memory_bytes and node.disk_bytes and node.gpu_memory_bytes for node in nodes)


@pytest.mark.parametrize("text", ["4x0", "4x0:H100"])
def test_pretend_nodes_may_have_no_gpus(text: str) -> None:
    assert {(node.gpu_type, node.gpu_count, node.gpu_memory_bytes) for node in parse_pretend(text)} == {("", 0, 0)}


def test_pretend_gpu_model_has_a_default_name() -> None:
    assert parse_pretend("1x2")[0].gpu_type == "GPU"


def test_pretend_nodes_may_be_of_several_kinds() -> None:
    nodes = parse_pretend("2x8:H100,1x4:A100,1x0")
    assert [(node.name, node.gpu_count, node.gpu_type) for node in nodes] == [
        ("node-0000", 8, "H100"), ("node-0001", 8, "H100"), ("node-0002", 4, "A100"), ("node-0003", 0, ""),
    ]  # fmt: skip


INVALID_SPECS = [
    "",
    "16",
    "1x8:H100,",
    "20000x1,1x1",
    "x8",
    "16x",
    "0x8:H100",
    "16x8:",
    "16x8:H 100",
    "99999x1",
    "1x99",
    "-1x1",
    "\u0661x1",
]


@pytest.mark.parametrize("text", INVALID_SPECS)
def test_invalid_pretend_specification_is_rejected_with_a_hint(text: str) -> None:
    with pytest.raises(Refusal) as caught:
        parse_pretend(text)
    assert "expected NODESxGPUS:MODEL" in caught.value.message
    assert repr(text) in caught.value.message
    assert caught.value.hint


# ------------------------------------------------------------------------------------------------------------- virtual


@pytest.mark.parametrize(
    ("env", "expected"),
    [
        ({}, Behaviour()),
        ({"VIRTUAL_DURATION": "5s"}, Behaviour(5_000)),
        ({"VIRTUAL_DURATION": "250ms"}, Behaviour(250)),
        ({"VIRTUAL_DURATION": "1.5"}, Behaviour(1_500)),
        ({"VIRTUAL_DURATION": "2m", "VIRTUAL_EXIT": "3"}, Behaviour(120_000, 3)),
        ({"VIRTUAL_EXIT": "7"}, Behaviour(0, 7)),
        ({"VIRTUAL_OUTPUTS": '{"loss": 0.5}'}, Behaviour(outputs=(("loss", 0.5),), outputs_are_json=True)),
    ],
)
def test_virtual_replica_behavior_is_read_from_the_environment(env: dict[str, str], expected: Behaviour) -> None:
    assert behavior_from_env(launch_of(A, env=env), 0) == expected


@pytest.mark.parametrize(
    "env",
    [
        {"VIRTUAL_DURATION": "soon"},
        {"VIRTUAL_DURATION": "-1s"},
        {"VIRTUAL_EXIT": "x"},
        {"VIRTUAL_EXIT": "256"},
        {"VIRTUAL_OUTPUTS": "[1]"},
    ],
)
def test_invalid_virtual_replica_setting_is_reported(env: dict[str, str]) -> None:
    error = behavior_from_env(launch_of(A, env=env), 0).launch_fault
    (name,) = env
    assert name in error
    assert repr(env[name]) in error


def test_replicas_on_a_lost_node_exit_as_lost() -> None:
    async def check() -> None:
        cluster = VirtualCluster((Node("here"), Node("there")), lambda request, rank: Behaviour(1e9))
        runtime = VirtualRuntime(cluster)
        stream = runtime.watch()
        await runtime.launch(launch_of(A, 2), dict)
        assert len(await anext(stream)) == 2
        cluster.lose_node("here")
        reports = await anext(stream)
        assert {(report.rank, report.kind) for report in reports if isinstance(report, ReplicaExited)} == {
            (0, "node-lost"),
            (1, "node-lost"),
        }
        assert [report.nodes for report in reports if isinstance(report, InventoryReported)] == [(Node("there"),)]
        assert await runtime.inventory() == (Node("there"),)
        cluster.add_node(Node("here"))
        assert await anext(stream) == [InventoryReported((Node("here"), Node("there")))]
        assert await runtime.list() == []
        await runtime.close()

    asyncio.run(check())
