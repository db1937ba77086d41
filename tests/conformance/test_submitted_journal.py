"""What the journal of edited files makes of a replica's exit."""

from itertools import combinations

import pytest

from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaExited
from ffd.host.submitted import changes, hook
from ffd.plugins.runtime.submitted_hook import BRANCHES, IMPORTED, NAMED, with_journal

pytestmark = pytest.mark.safety
OTHER_KINDS = (hook.STARTED, hook.OPTED_OUT, BRANCHES, NAMED, IMPORTED, changes.OLDER)


@pytest.mark.parametrize("exit_code", [0, 1])
def test_a_refused_script_fails_the_replica_whatever_else_happened(exit_code: int) -> None:
    exited = ReplicaExited(AttemptId(1, "t", 0, 1), 0, exit_code=exit_code)
    for count in range(len(OTHER_KINDS) + 1):
        for kinds in combinations(OTHER_KINDS, count):
            journal = f"{hook.REFUSED} /p/run.sh\0" + "".join(f"{kind} /p/a.py\0" for kind in kinds)
            report = with_journal(exited, journal.encode())
            assert report.kind == "input" and "/p/run.sh" in report.message, kinds
