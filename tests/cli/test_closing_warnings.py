"""`ffd run` and `ffd wait` end with each distinct warning of a successful task, once."""

import json
import os
from copy import copy
from functools import partial

import pytest
from support.forked_cli import run_ffd

from ffd.cli.running.closing_warnings import SHOWN_COUNT, task_warnings
from ffd.compiler import compile_document
from ffd.core.state.apply import State
from ffd.core.workflow.doubts import new_doubt
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Cluster
from ffd.views.workflows import task_pages


def test_thousands_of_warnings_hide_no_rare_one_and_repeat_no_doubt():
    tasks = {"a": {"run": "true", "foreach": "range(2)"}, "b": {"run": "true"}}
    cluster = Cluster(nodes(8))
    cluster.send(submit(compile_document({"name": "w", "tasks": tasks}).spec))
    cluster.run()
    state = State.load(cluster.ledger.rows_of(1))
    live = state.workflows[1]
    live.row.doubts = (new_doubt("discarded_output", "doubted", "b"),)
    live.tasks["b"].items[0].warnings = {"x": "common", "y": "doubted", "z": "own"}
    live.tasks["a"].items += [copy(live.tasks["a"].items[0]) for _ in range(1998)]
    for index, item in enumerate(live.tasks["a"].items[1:], 1):
        item.warnings = {"x": "common", "loss": f"invalid {index}"}
    live.tasks["a"].items[-1].warnings["model"] = "rare"

    lines = task_warnings(task_pages(state, 1))
    assert lines[:4] == ["a[1 and 1,998 more], b: common", "a[1]: invalid 1", "b: own", "a[1999]: rare"]
    assert lines[SHOWN_COUNT:] == ["1992 more warnings; see `ffd describe w.1` and `ffd items w.1/a`"]


@pytest.mark.slow
def test_run_and_a_later_wait_end_with_the_warning_of_an_unset_output(tmp_path):
    cli = partial(run_ffd, cwd=tmp_path, env=os.environ | {"FFD_STATE": str(tmp_path / "state")})
    infer = {"foreach": ["small", "large"], "run": "true", "outputs": {"rows": "int"}}
    outer = {"sub": {"use": "inner.json"}, "bad": {"run": "false", "needs": ["sub"]}}
    for name, tasks in {"inner": {"infer": infer}, "outer": outer}.items():
        (tmp_path / f"{name}.json").write_text(json.dumps({"name": name, "tasks": tasks}))

    closing = []
    for name, task, code in (("inner", "infer", 0), ("outer", "sub__infer", 1)):
        ran = cli("run", f"{name}.json")
        closing.append(f"warning: {task}: output rows is declared, but was not set")
        assert (ran.returncode, ran.stdout, ran.stderr.splitlines()[-1]) == (code, "", closing[-1]), ran.stderr
    waited = cli("wait", "inner", "outer")
    assert (waited.returncode, waited.stdout, waited.stderr.splitlines()[1::2]) == (1, "", closing)
    assert json.loads(cli("wait", "inner", "-o", "json").stdout)["doubts"] == []
