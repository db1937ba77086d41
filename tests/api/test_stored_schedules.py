"""A schedule from an earlier release still runs if its file would now be refused, and the doctor names what changed."""

import pytest

from ffd.api.operations.schedule_upgrade import changes_of_meaning
from ffd.protocol.shapes import Submission


@pytest.mark.parametrize(
    ("source", "params", "says"),
    [
        ("tasks: {a: {run: x}, b: {run: y}}", {}, "fail_fast"),
        ("tasks: {a: {run: x, foreach: [1, 2]}}", {}, "fail_fast"),
        ("fail_fast: true\ntasks: {a: {run: x}, b: {run: y}}", {}, ""),
        ("defaults: {checkpoint: true}\ntasks: {a: {run: x}}", {}, "retried"),
        ("fail_fast: true\ntasks: {a: {use: {tasks: {b: {run: x, checkpoint: true}}}}}", {}, "retried"),
        ("tasks: {a: {run: x, checkpoint: true, retry: 2}}", {}, ""),
        ("tasks: {a: {run: x, outputs: {loss: float}}}", {}, "`outputs`"),
        ("fail_fast: true\ntasks: {a: {sbatch: [j.sh]}, b: {run: x, needs: [a]}}", {}, "job script"),
        ("after: lm\ntasks: {a: {run: x}}", {}, "`after`"),
        ("after: [lm.3]\ntasks: {a: {run: x}}", {}, ""),
        ("tasks: {a: {run: 'x & wait'}}", {}, "bare `wait`"),
        ("params: {p: a}\ntasks: {a: {run: 'x ${{ params.p }}'}}", {}, ""),
        ("params: {p: a}\ntasks: {a: {run: 'x ${{ params.p }}'}}", {"p": "--lr 1"}, "one argument"),
        ("params: {p: a b}\ntasks: {a: {run: 'x \"${{ params.p }}\"'}}", {}, ""),
        ("[not a workflow", {}, ""),
    ],
)
def test_only_a_file_that_a_new_default_affects_is_named(source, params, says):
    changes = changes_of_meaning(Submission(source=source.encode()), params)
    assert [says in change for change in changes] == ([True] if says else [])
