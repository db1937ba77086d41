"""A task can report that it runs before the kubelet does. A request for its pod then waits for the pod's status."""

from contextlib import asynccontextmanager

import pytest
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, fake_world
from support.waiting import eventually_async

from ffd.errors import Refusal
from ffd.plugins.interfaces.task_files import FileRequest
from ffd.plugins.replica_access import Command
from ffd.plugins.runtime.kubernetes.streams import pod_streams
from ffd.testing.conformance.runtime import Wish

pytestmark = [pytest.mark.process, pytest.mark.anyio]

REQUESTS = {
    "exec": lambda runtime, launch: runtime.exec(A, 0, Command(("true",))),
    "connect": lambda runtime, launch: runtime.connect(A, 0, 8080),
    "copy": lambda runtime, launch: runtime.send_files(FileRequest(launch, 0, "out")),
}


class Stream:
    """A stand-in for the connection to a pod."""

    def __init__(self, replica):
        self.stage = replica.outcome.stage

    async def write(self, data):
        pass

    async def close_input(self):
        pass


@asynccontextmanager
async def open_stream(api, replica, argument):
    yield Stream(replica)


@asynccontextmanager
async def scheduled_pod(tmp_path, start_delay_s):
    async with fake_world(tmp_path) as world:
        world.nodes.behave = lambda pod: Life(waits=True, start_delay_s=start_delay_s)
        runtime, launch = await world.open(), world.order(A, Wish(waits=True))
        try:
            await runtime.launch(launch, dict)
            await eventually_async(lambda: runtime._attempts[A][0].pod.spec.node_name)
            yield runtime, launch
        finally:
            await runtime.close()


@pytest.mark.parametrize("kind", REQUESTS)
async def test_request_waits_until_the_kubelet_reports_the_start(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(pod_streams, "_run_in_pod", open_stream)
    monkeypatch.setattr(pod_streams, "_connect_to_pod", open_stream)
    async with scheduled_pod(tmp_path, 0.5) as (runtime, launch), REQUESTS[kind](runtime, launch) as stream:
        assert stream.stage == "running"


@pytest.mark.parametrize("kind", REQUESTS)
async def test_request_is_refused_if_the_pod_does_not_start(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(pod_streams, "STATUS_DELAY_S", 0.01)
    async with scheduled_pod(tmp_path, 600) as (runtime, launch):
        with pytest.raises(Refusal, match="is not running"):
            async with REQUESTS[kind](runtime, launch):
                pass
