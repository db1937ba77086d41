"""Tests for how the SDK delivers the points of `ffd.progress`, on both transports."""

from __future__ import annotations

from typing import Any

import pytest
from grpclib.const import Status
from msgspec.structs import asdict
from sdk_fakes import Daemon, DropReply, Reject, Task

from ffd.api.http import schemas, server
from ffd.sdk.values import Progress


def batches(daemon: Daemon) -> list[tuple[int, list[int]]]:
    return [(call.request.number, call.request.steps) for call in daemon.calls if call.method == "RecordPoints"]


def test_a_batch_keeps_its_number_and_contents_when_it_is_sent_again(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["RecordPoints"] = [DropReply()]
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {"loss": 0.5}))
    task.clock.wait_held()
    for step in (2, 3):
        session.progress(Progress(step, None, {"loss": 0.5}))
    task.close()
    assert batches(daemon) == [(0, [1]), (0, [1]), (1, [2, 3])]


def test_a_rejected_batch_does_not_block_later_ones(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["RecordPoints"] = [Reject(Status.INVALID_ARGUMENT, "invalid")]
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {"loss": 0.5}))
    task.clock.wait_held()
    session.progress(Progress(2, None, {"loss": 0.5}))
    task.close()
    assert batches(daemon) == [(0, [1]), (1, [2])]


def test_a_checkpoint_sends_the_points_before_it(daemon: Daemon, task: Task) -> None:
    daemon.start()
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {"loss": 0.5}))
    task.clock.wait_held()
    session.progress(Progress(2, None, {"loss": 0.5}))
    assert session.wait(session.save_checkpoint('{"step":2}'))
    assert batches(daemon) == [(0, [1]), (1, [2])]


def test_a_daemon_that_knows_no_batches_still_gets_the_report(
    daemon: Daemon, task: Task, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    decode = server._body

    async def decode_as_older_daemon(request: Any, route: Any, limits: Any) -> Any:
        return route.body(**asdict(await decode(request, route._replace(body=schemas.MetricsBody), limits)))

    monkeypatch.setattr(server, "_body", decode_as_older_daemon)
    daemon.start()
    task.session().progress(Progress(1, None, {"loss": 0.5}))
    task.close()
    assert daemon.reports[-1] == (1, None, {"loss": 0.5}) and not capsys.readouterr().err
    assert batches(daemon)[-1] == (0, [1])  # a report without a batch is one point
