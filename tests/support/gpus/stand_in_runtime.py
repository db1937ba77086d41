"""Fixtures for a local runtime in the test's own process, on a stand-in machine with four GPUs."""

import os

import pytest

from ffd.core.model import Node, Place
from ffd.core.reports import InventoryReported
from ffd.plugins.runtime.local.gpus import watcher as gpu_watcher
from ffd.plugins.runtime.local.host import hardware
from support.conformance.gpu_machine import ONE
from support.conformance.runtime_worlds import launch_of
from support.gpus.stand_in_machine import StandInMachine


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    return StandInMachine(tmp_path_factory.mktemp("gpus"), os.environ["PATH"])


@pytest.fixture
def gpus(built, monkeypatch):
    built.set_states("ok ok ok ok")
    built.set_cuda()
    built.set_nvml()
    built.set_default_order(is_reversed=False)
    for name, value in {**built.env, "CUDA_VISIBLE_DEVICES": "", "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    for module in (hardware, gpu_watcher):
        monkeypatch.setattr(module, "WAIT_S", 60)
    return built


def on_gpu(attempt, position, script, **fields):
    return launch_of(attempt, script=script, resources=ONE, places=(Place("here", (position,)),), **fields)


def last_node(watched) -> Node:
    return [report for report in watched.reports if isinstance(report, InventoryReported)][-1].nodes[0]
