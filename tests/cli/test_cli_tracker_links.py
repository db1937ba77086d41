"""Test the links to W&B and MLflow runs in `ffd describe`."""

import json
import random

import anyio
import pytest
from support.cli import cli_network

from ffd.core.pages import ItemPage, TaskPage, WorkflowPage
from ffd.errors import Refusal
from ffd.protocol import tracker_links
from ffd.protocol.shapes import LogChunk
from ffd.protocol.tracker_links import MAX_ITEMS, MAX_LOGS, WINDOW_BYTES, find_links, parse_links

WANDB = "https://wandb.ai/lab/my%20llm/runs/a1@b"
MLFLOW = "http://mlflow.lab:5000/prefix/#/experiments/7/runs/0f3a"
DATABRICKS = "https://dbc-1.cloud.databricks.com/ml/experiments/123/runs/0f3a"
PREFIX = "\x1b[34m\x1b[1mwandb\x1b[0m: "


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (f"wandb: 🚀 View run at {WANDB}", ("wandb", WANDB)),
        (f"wandb:  View run at {WANDB}\r", ("wandb", WANDB)),
        (f"{PREFIX}🚀 View run \x1b[33mlr at 3\x1b[0m at: \x1b[34m\x1b[4m{WANDB}\x1b[0m", ("wandb", WANDB)),
        (f"5%\r[rank0]: wandb: View run at {WANDB}?apiKey=secret", ("wandb", WANDB)),
        (f"(Actor pid=7) wandb: View run at {WANDB}\x1b[32m [repeated 3x across cluster]\x1b[0m", ("wandb", WANDB)),
        ("wandb: View run at http://[::1]:8080/a/b/runs/c", ("wandb", "http://[::1]:8080/a/b/runs/c")),
        (f"🏃 View run calm-owl-7 at: {MLFLOW}", ("mlflow", MLFLOW)),
        (f"INFO mlflow.tracking: 🏃 View run x at: {MLFLOW}.", ("mlflow", MLFLOW)),
        (f"🏃 View run x at: {MLFLOW}?token=t&workspace=a%20b", ("mlflow", f"{MLFLOW}?workspace=a%20b")),
        (f"🏃 View run x at: {DATABRICKS}", ("mlflow", DATABRICKS)),
        ("wandb: ⭐️ View project at https://wandb.ai/lab/runs/llm", None),
        ("🧪 View experiment at: http://mlflow.lab/#/experiments/7", None),
        ("View run at https://ci.example/actions/runs/5", None),
        ("View run x at: ***/#/experiments/7/runs/0f3a", None),
        ("wandb: View run at javascript://x/a/runs/c", None),
        (f"wandb: View run at {WANDB}\x1b]0;title\x07", None),
        (f"wandb: View run at {WANDB}\u202e", None),
    ],
)
def test_lines_of_the_libraries(line, expected):
    assert list(parse_links(f"before\n{line}\n")) == ([expected] if expected else [])


def test_a_link_never_has_a_password_or_a_control_character():
    rng = random.Random(1)
    pieces = ["/", "#", "?", "@", ":", "/runs/", "%40", "1", "\x1b[0m", "\x1b", "\x9b", "\u202e", "é", "&o=", "."]
    for _ in range(2_000):
        password = "".join(rng.choices(pieces, k=rng.randint(0, 3))) + "hunter2" + rng.choice(pieces)
        url = rng.choice([WANDB, MLFLOW])
        found = parse_links(f"wandb: View run at {url.replace('://', f'://ada:{password}@')}\n")
        assert [link for _, link in found] == [url]
        for _, link in parse_links(f"wandb: View run at {url}{password}\n"):
            assert link.isascii() and link.isprintable()


class Logs:
    """A client that serves `logs`, which are keyed by item, attempt and rank."""

    def __init__(self, logs, most_bytes=1 << 20):
        self.logs, self.most_bytes, self.read_bytes, self.read_logs = logs, most_bytes, 0, set()

    async def items(self, ref, task):
        return [ItemPage(workflow=ref, task=task, item=item, state="running", attempt=2) for item in range(200)]

    async def read_log(self, ref, task, *, item, attempt, rank, offset, limit_bytes):
        if limit_bytes > self.most_bytes:
            raise Refusal("too large", field="limits.log_read_bytes")
        self.read_logs.add((item, attempt, rank))
        log = self.logs.get((item, attempt, rank), b"")
        if isinstance(log, Refusal):
            raise log
        if log is None:
            await anyio.sleep_forever()
        start = max(0, len(log) + offset) if offset < 0 else offset
        data = log[start : start + (limit_bytes or self.most_bytes)]
        self.read_bytes += len(data)
        return LogChunk(attempt, rank, start, data, start + len(data), eof=start + len(data) == len(log))


def line(run):
    return f"wandb: View run at https://wandb.ai/a/b/runs/{run}\n".encode()


def search(client, **fields):
    task = TaskPage(**{"workflow": "w.1", "name": "train", "state": "running", "attempt": 1, **fields})
    return anyio.run(find_links, client, "1", [task])


def runs(result):
    return [(link.url.rpartition("/")[2], link.attempt, link.rank) for link in result.links]


@pytest.mark.parametrize("most_bytes", [1 << 20, 1_000])
def test_both_ends_of_a_log_are_searched_and_a_cut_link_is_not_shown(most_bytes):
    window = min(most_bytes, WINDOW_BYTES)
    head = line("first").ljust(window - len(line("cut-here")) + 4, b"\n") + line("cut-here")
    client = Logs({(0, 1, 0): head + b"x" * 3 * window + b"\n" + line("last") + line("unfinished")[:-3]}, most_bytes)
    assert runs(search(client)) == [("first", 1, 0), ("last", 1, 0)] and client.read_bytes == 2 * window
    assert runs(search(Logs({(0, 1, 0): head}, most_bytes))) == [("first", 1, 0), ("cut-here", 1, 0)]


def test_a_continued_run_is_listed_once():
    logs = {(0, 1, 0): line("old"), (0, 2, 7): line("same"), (0, 3, 0): Refusal("", code="not_found")}
    result = search(Logs({**logs, (0, 4, 7): line("same") * 2}), attempt=4, replicas=8)
    assert runs(result) == [("same", 4, 7), ("old", 1, 0)] and not result.is_partial
    assert result.facts()[1] == ("W&B run", "https://wandb.ai/a/b/runs/old  train#1")


def test_limits_and_errors_make_the_result_partial(monkeypatch):
    client = Logs({(3, 2, 0): line("a")})
    assert search(client, fanout=True, item_count=MAX_ITEMS + 1, opened_at_ms=1).is_partial and not client.read_logs
    result = search(client, fanout=True, item_count=200, opened_at_ms=1)
    assert client.read_logs == {(item, 2, 0) for item in range(MAX_LOGS)}
    assert result.is_partial and result.facts()[-1][0] == "More runs"
    assert search(Logs({(0, 1, 0): Refusal("", code="forbidden")})).is_partial
    monkeypatch.setattr(tracker_links, "TIMEOUT_S", 0.01)
    assert search(Logs({(0, 1, 0): None})).is_partial


@pytest.mark.parametrize("ref", ["llm.42", "llm.42/eval", "llm.42/eval[1]"])
def test_describe_shows_links(ffd, network, monkeypatch, ref):
    async def read_log(self, ref, task, *, item, attempt, rank, **query):
        data = line("abc") if (task, item) == ("eval", 1) else b""
        return LogChunk(attempt, rank, 0, data, len(data), eof=True)

    network.workflows = [WorkflowPage(id=42, handle="llm.42", name="llm", project="p", state="running")]
    network.task_pages["llm.42"] = [
        TaskPage(workflow="llm.42", name="eval", state="running", fanout=True, opened_at_ms=1)
    ]
    network.item_pages["llm.42", "eval"] = anyio.run(Logs({}).items, "llm.42", "eval")[:3]
    monkeypatch.setattr(cli_network.Client, "read_log", read_log)
    assert "W&B run: https://wandb.ai/a/b/runs/abc " in " ".join(ffd("describe", ref).stdout.split()) + " "
    (link,) = json.loads(ffd("describe", ref, "-o", "json").stdout)["trackers"]["links"]
    assert (link["tracker"], link["task"], link["item"]) == ("wandb", "eval", 1)
