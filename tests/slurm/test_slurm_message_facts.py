"""A worker's messages carry their facts as fields."""

import msgspec
import pytest

from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaExited
from ffd.errors import Unavailable
from ffd.plugins.runtime.local.exec_process import MonitorStopped
from ffd.plugins.runtime.slurm.protocol import Interrupt
from ffd.plugins.runtime.slurm.streams import _failure
from ffd.plugins.runtime.slurm.worker import _with_cause

ATTEMPT = AttemptId(1, "t", 0, 1)


@pytest.mark.parametrize(
    ("fields", "is_signalled"),
    [
        ({"message": "reworded", "is_signalled": True}, True),
        ({"message": "the allocation reached its time limit"}, False),
    ],
)
def test_only_an_exit_after_slurms_signal_advises_ffd_cancel(fields: dict[str, object], is_signalled: bool) -> None:
    sent = msgspec.msgpack.encode({"attempt": ATTEMPT, "kind": "preempted", **fields})
    exited = _with_cause(ReplicaExited(ATTEMPT, 0), msgspec.msgpack.decode(sent, type=Interrupt))
    assert ("ffd cancel" in exited.message) == is_signalled


def test_a_stopped_monitor_is_recognized_by_its_type() -> None:
    assert _failure(MonitorStopped("reworded")).is_monitor_stopped
    assert not _failure(Unavailable("reworded")).is_monitor_stopped
