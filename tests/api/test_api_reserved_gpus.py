"""Test what the routes, live views and commands of a real daemon show of a stalled cluster, and to whom (S23)."""

import json
import os
import re
from contextlib import aclosing, closing

import anyio
import pytest
from support.cli.workstation import Terminal
from support.core.stalled_cluster import NAMES
from support.forked_cli import run_ffd
from support.web.stalled_daemon import stalled_daemon
from support.web.web_daemon import request

from ffd.client.client import Client
from ffd.core.overview_pages import OverviewPage, RackPage
from ffd.core.pages import GpuPage, NodePage

pytestmark = [pytest.mark.process, pytest.mark.slow]
WHY = "workflows/second.1/why?task=tune&project=vision"
FOREIGN = re.compile("pretrain|endpoint|llm|apps")


@pytest.fixture(scope="module")
def daemon():
    with stalled_daemon() as running:
        yield running


def get(daemon, path, token):
    response = request(daemon.port, f"/api/v1/{path}", Authorization=f"Bearer {token}", Prefer="shared")
    assert response.status == 200, response.body
    return response.body.decode()


def ffd(daemon, token, *words):
    return run_ffd(*words, "--address", f"grpc://127.0.0.1:{daemon.port}", env={**os.environ, "FFD_TOKEN": token})


@pytest.mark.safety
def test_no_route_names_another_project(daemon):
    for path in ("nodes", "nodes/node-0003", "gpus", "racks", "overview", WHY):
        assert "pretrain.1/train" in get(daemon, path, "reader"), path  # first, so that it could be shared
        answer = get(daemon, path, "vision")
        assert "reserv" in answer and not FOREIGN.search(answer), answer


@pytest.mark.safety
def test_no_live_view_names_another_project(daemon):
    async def read(kind):
        address = f"grpc://127.0.0.1:{daemon.port}"
        async with (
            await Client.connect(address, token="reader") as owner,
            await Client.connect(address, token="vision") as user,
            aclosing(owner.live(kind)) as owners_view,
            aclosing(user.live(kind)) as users_view,
        ):
            return repr((await anext(owners_view)).rows), repr((await anext(users_view)).rows)

    for kind in (NodePage, GpuPage, RackPage, OverviewPage):
        everything, own = anyio.run(read, kind)
        assert NAMES["llm"] in everything and not FOREIGN.search(own), own


@pytest.mark.safety
def test_only_a_reader_of_all_projects_gets_the_clusters_hours(daemon):
    assert json.loads(get(daemon, "usage", "reader"))["cluster"]["reserved_gpu_hours"] > 0
    assert "cluster" not in json.loads(get(daemon, "usage?project=llm", "reader"))
    assert "cluster" not in json.loads(get(daemon, "usage", "vision"))


def test_commands_show_the_reserved_gpus(daemon):
    gpus = ffd(daemon, "reader", "gpus").stdout
    assert re.search(f"27 H100 +4 +{NAMES['llm']} +unknown +{NAMES['apps']} and 1 other task\n", gpus)
    assert re.search(r"FREE +RESERVED .*\n.* 27 +27 ", gpus)
    assert re.search(f"node-0003 .* 8 GPUs reserved for {NAMES['llm']}", ffd(daemon, "reader", "nodes").stdout)
    assert f"stalled by {NAMES['apps']}" in ffd(daemon, "reader", "doctor").stdout
    own = ffd(daemon, "vision", "gpus").stdout
    assert re.search(r"27 H100 +4 +\(others\) +unknown +first.1/tune of vision and 1 other task", own)
    node = ffd(daemon, "vision", "nodes", "node-0003").stdout
    assert node.startswith("node-0003 is ready\n") and "8 GPUs reserved for another project" in node


@pytest.mark.parametrize("command", ["gpus", "nodes", "usage", "ls -A", "queue"])
def test_a_terminal_shows_the_same_tables_as_a_pipe(daemon, command):
    def words(text):
        return re.sub(r"\d[\d.,]*m?s?", "0", text).split()  # Times and hours grow between the two calls.

    arguments = [*command.split(), "-o", "wide"]
    env = {**os.environ, "FFD_TOKEN": "reader", "NO_COLOR": "1"}
    wide = ("/bin/sh", "-c", 'stty cols 500 && exec "$@"', "sh")
    with closing(Terminal([*arguments, "--address", f"grpc://127.0.0.1:{daemon.port}"], env, wide)) as terminal:
        assert terminal.wait() == 0
    piped = ffd(daemon, "reader", *arguments)
    assert words(terminal.shown) == words(piped.stdout + piped.stderr)
    assert not re.search("[A-Z]{5}", piped.stderr)  # No table header is among the messages.


def test_usage_has_the_clusters_hours_except_in_csv(daemon):
    table, csv = ffd(daemon, "reader", "usage"), ffd(daemon, "reader", "usage", "-o", "csv")
    assert re.search(r"\n\nWHOLE CLUSTER.*\nreserved .*\ntotal .* 100.0%", table.stdout, re.DOTALL)
    assert len(csv.stdout.splitlines()) == 3 and "CLUSTER" not in csv.stderr
    assert json.loads(ffd(daemon, "reader", "usage", "-o", "json").stdout)["cluster"]["total_gpu_hours"] > 0
