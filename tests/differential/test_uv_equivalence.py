"""Check that a task gets the packages that plain uv installs for its project, before and after an edit."""

import json
import os
import re
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
import uv
from support.differential.random_python_projects import FORMS, Layout, publish_indexes

from ffd.client.code_client import with_snapshot
from ffd.protocol.shapes import Submission

# One fault can hide another, so the first projects have one feature each.
SIMPLE = [
    ("pyproject", "editable"), ("pyproject", "constraint"), ("pyproject", "explicit_index"), ("requirements", "nested"),
    ("requirements", "wrong_hash"), ("locked", "explicit_index"), ("member", "nested"),
]  # fmt: skip
LAYOUTS = [*(Layout(form, frozenset({feature})) for form, feature in SIMPLE), *map(Layout.generate, range(48))]
NUMBERS = [pytest.param(n, marks=pytest.mark.slow if n < 4 else pytest.mark.full) for n in range(len(LAYOUTS))]
# Prints the version, the dependencies and the code of each installed package.
PROBE = """
import importlib.metadata, importlib.util, json
print("seen=" + json.dumps({
    each.name: [each.version, each.requires, open(importlib.util.find_spec(each.name).origin).read()]
    for each in importlib.metadata.distributions() if each.name != "ffd"
}))
"""


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def indexes(tmp_path_factory):
    directory = tmp_path_factory.mktemp("indexes")
    publish_indexes(directory)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=directory)) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", directory
        server.shutdown()


def by_hand(layout, root, venv, variables):
    """Return what plain uv installs in a new environment, or None if it refuses the project."""
    field = FORMS[layout.form][0]
    env = {"PATH": os.defpath, "HOME": str(venv.parent), "UV_PROJECT_ENVIRONMENT": str(venv), "UV_NO_CACHE": "1"}
    run = partial(subprocess.run, cwd=root / field.get("project", "."), env=env | variables)
    run([uv.find_uv_bin(), "venv", "-q", "--no-project", "--python", sys.executable, venv], check=True)
    if "project" in field:
        run([uv.find_uv_bin(), "lock", "-q", "--refresh", "--python", venv], check=True)
    command = ["sync", "--locked"] if "project" in field else ["pip", "install", "-r", field["requirements"]]
    if run([uv.find_uv_bin(), *command, "--python", venv]).returncode:
        return None
    printed = run([venv / "bin/python", "-B", "-c", PROBE], capture_output=True, check=True).stdout
    return json.loads(printed.removeprefix(b"seen="))


def under_ffd(runner, layout, root, variables):
    task = {"run": 'python -c "$PROBE" >$FFD_OUTPUT', "outputs": {"seen": "json"}, "python": FORMS[layout.form][0]}
    document = {"name": "env", "tasks": {"probe": {**task, "env": {**variables, "PROBE": PROBE}}}}
    submission = Submission(source=json.dumps(document).encode(), project=root.parent.name.replace("_", "-")[-20:])
    submission, _ = runner.portal.call(with_snapshot, runner.client, submission, str(root))
    results = runner.results(str(runner.portal.call(runner.client.submit_one, submission).workflow))
    return results.tasks["probe"][1].get("seen"), results.causes


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("number", NUMBERS)
def test_a_task_gets_the_packages_that_uv_installs(runner, indexes, tmp_path, number):
    layout, root = LAYOUTS[number], tmp_path / f"uv{number}" / "code"
    root.mkdir(parents=True)
    variables = {"UV_DEFAULT_INDEX": f"{indexes[0]}/default", "UV_OFFLINE": "0"}  # The daemon's uv is offline.
    for edition in (1, 2):
        layout.write(root, *indexes, edition)
        (root / "uv.lock").unlink(missing_ok=True)
        expected = by_hand(layout, root, tmp_path / f"venv{edition}", variables)
        seen, causes = under_ffd(runner, layout, root, variables)
        assert seen == expected, (layout, edition, causes)
        assert expected or re.search("Hash mismatch|No solution found", causes["python_env"]), layout
