"""The warning that a gang cannot use NVLink between its nodes: when it is shown, and how long it is kept."""

import pytest
from support.core.running_gang import FIRST, running, shown

from ffd.core.events import OutputsSet
from ffd.core.reports import NvlinkUnavailable, ReplicaExited


@pytest.mark.parametrize("exit_code", [0, 1])
def test_warning_is_shown_at_once_and_outlives_the_attempt(exit_code: int) -> None:
    cluster, report = running(), NvlinkUnavailable(FIRST, "text")
    for each in (report, report, ReplicaExited(FIRST, 0, exit_code), report):
        cluster.send(each)
        assert shown(cluster) == "no NVLink between nodes: text"
    assert len(cluster.of(OutputsSet)) == 1
