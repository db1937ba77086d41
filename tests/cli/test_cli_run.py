"""run and submit: what is sent, how it is followed, what ctrl+c does, how it ends."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import msgspec
import pytest
from cli_network import Client, Ffd, Network, Story, lines, public

from ffd.cli import embedded
from ffd.contexts import Config
from ffd.core.document import Fault
from ffd.core.model import Cause
from ffd.core.pages import Explain, ItemPage, TaskPage, WorkflowPage
from ffd.errors import PluginError, Refusal, Unavailable

DOCUMENT = "name: hello\ntasks:\n  hi: {run: exit 3}\n"


class InvalidDocument(Refusal):
    """As the client raises it."""

    def __init__(self, *faults: Fault) -> None:
        super().__init__("invalid")
        self.faults = faults


@pytest.fixture
def document(home: Path) -> Path:
    path = home / "work" / "hello.yaml"
    path.write_text(DOCUMENT)
    return path


@pytest.fixture
def story(network: Network) -> Story:
    """hello.1 with a task `hi` and a fan-out `many` after it; its story is empty yet."""
    page = WorkflowPage(id=1, handle="hello.1", name="hello", project="default", state="running", accepted_at_ms=1000)
    network.workflows = [page]
    network.task_pages["hello.1"] = [
        TaskPage(workflow="hello.1", name="hi", state="waiting"),
        TaskPage(workflow="hello.1", name="many", state="waiting", fanout=True, needs=("hi",)),
    ]
    story = Story(network)
    story.add("WorkflowAccepted")
    story.add("WorkflowStarted")
    return story


def fail_hi(story: Story) -> None:
    """`hi` fails with exit code 3, and with it the workflow."""
    network = story.network
    cause = {
        "kind": "error",
        "exit_code": 3,
        "tail": "one\ntwo \x1b[31m\n",
        "task": "hi",
        "item": 0,
        "attempt": 1,
        "rank": 0,
    }
    story.add("TaskOpened", "hi", item_count=1, foreach=None)
    story.attempt("hi", "failed", cause)
    story.add("TaskEnded", "hi", state="failed", cause=cause)
    story.add("WorkflowDoomed", verdict="failed", skip_finally=False, cause=cause)
    story.add("TaskEnded", "many", state="skipped", cause=None)
    story.add("WorkflowEnded", state="failed", cause=cause)
    network.workflows[0] = msgspec.structs.replace(
        network.workflows[0], state="failed", ended_at_ms=61_000, counts={"failed": 1, "skipped": 1},
        cause=msgspec.convert(cause, Cause),
    )  # fmt: skip


def end(story: Story, state: str) -> None:
    story.add("WorkflowEnded", state=state, cause=None)
    page = story.network.workflows[0]
    story.network.workflows[0] = msgspec.structs.replace(page, state=state, ended_at_ms=61_000)


ADDRESS = ("--address", "grpc://there:1")


def test_run_ends_with_the_result_and_says_why(ffd: Ffd, document: Path, story: Story) -> None:
    fail_hi(story)
    result = ffd("run", str(document), *ADDRESS)
    assert result.exit_code == 1
    assert result.stdout == ""
    assert result.stderr.splitlines() == [
        "hello.1 submitted to project default",
        "00:00:01 workflow accepted",
        "00:00:02 workflow running",
        "00:00:06 hi running on n1",
        "00:00:09 hi failed: exit code 3",
        "00:00:10 workflow failing: hi: exit code 3",
        "00:00:11 many skipped",
        "hello.1 failed after 1m00s: hi: exit code 3",
        "  | one",
        "  | two \\x1b[31m",
        "1 failed, 1 skipped",
        "full log:     ffd logs hello.1/hi",
        f"after a fix:  ffd retry hello.1 --with {document}",
    ]


@pytest.mark.parametrize(("state", "code"), [("succeeded", 0), ("cancelled", 9)])
def test_the_other_ends(ffd: Ffd, document: Path, story: Story, state: str, code: int) -> None:
    end(story, state)
    assert ffd("run", str(document), *ADDRESS, "--progress", "quiet").exit_code == code


def test_json_progress_is_one_event_per_line(ffd: Ffd, document: Path, story: Story) -> None:
    fail_hi(story)
    result = ffd("run", str(document), *ADDRESS, "--progress", "json")
    events = [json.loads(line) for line in result.stdout.splitlines()]
    assert [event["kind"] for event in events] == [commit[0].kind for commit in story.network.commits]
    assert all("data" in event and "attempt" in event for event in events)


def test_a_gap_is_read_again_from_the_story(ffd: Ffd, document: Path, story: Story) -> None:
    fail_hi(story)
    story.network.gaps = [5]
    result = ffd("run", str(document), *ADDRESS, "--progress", "json")
    assert [json.loads(line)["number"] for line in result.stdout.splitlines()] == list(range(1, 13))
    assert [call["token"] for call in story.network.asked("watch")] == ["0.0", "5.1"]


def test_what_is_sent(ffd: Ffd, document: Path, home: Path, story: Story) -> None:
    end(story, "succeeded")
    (home / "work/params.yaml").write_text("steps: 3\nnames: [no, 'yes']\n")
    params = ("-p", "lr=1e-4", "-p", "x=a=b", "--params-file", "params.yaml")
    ffd("run", str(document), *ADDRESS, *params, "--priority", "7", "--project", "p/q")
    (sent,) = story.network.asked("submit")
    assert sent["source"] == DOCUMENT.encode()
    assert sent["filename"] == str(document)
    assert (sent["params"], sent["params_text"]) == ({"steps": 3, "names": ["no", "yes"]}, {"lr": "1e-4", "x": "a=b"})
    assert (sent["priority"], sent["project"], sent["base_dir"]) == (7, "p/q", "")
    assert len(sent["key"]) >= 16


def test_the_working_directory_goes_to_daemons_of_this_machine_only(ffd: Ffd, network: Network, document: Path) -> None:
    ffd("submit", str(document), "--address", "unix:/some/socket")
    ffd("submit", str(document), *ADDRESS)
    assert [sent["base_dir"] for sent in network.asked("submit")] == [os.getcwd(), ""]


def test_submit_prints_the_handle_alone(ffd: Ffd, network: Network) -> None:
    result = ffd("submit", "-", "--address", "unix:/some/socket", input=DOCUMENT)
    assert (result.stdout, result.stderr, result.exit_code) == ("hello.1\n", "", 0)
    (sent,) = network.asked("submit")
    assert (sent["filename"], sent["base_dir"]) == ("<stdin>", os.getcwd())


def test_of_several_files_the_refused_one_is_named(ffd: Ffd, network: Network, tmp_path: Path) -> None:
    network.fail["submit"] = Refusal("param `data`: required")
    for name in ("a.yaml", "b.yaml"):
        (tmp_path / name).write_text("tasks: {a: {run: a}}")
    a, b = str(tmp_path / "a.yaml"), str(tmp_path / "b.yaml")
    assert ffd("submit", a).stderr == "error: param `data`: required\n"
    assert ffd("submit", a, b).stderr.splitlines() == [f"error: {name}: param `data`: required" for name in (a, b)]


def test_dry_run_submits_nothing_and_says_so(ffd: Ffd, network: Network, document: Path) -> None:
    result = ffd("submit", str(document), "--dry-run")
    assert network.asked("submit")[0]["dry_run"] is True
    assert (result.stdout, result.exit_code) == ("", 0)
    assert "is valid; nothing was submitted" in result.stderr


def test_an_invalid_document_is_3_with_every_fault(ffd: Ffd, network: Network, document: Path) -> None:
    network.fail["submit"] = InvalidDocument(Fault("unknown field `rn`", "tasks.hi.rn", 3, 8, "did you mean `run`?"))
    for verb in ("submit", "run"):
        result = ffd(verb, str(document), *ADDRESS)
        assert (result.exit_code, result.stdout) == (3, "")
        assert f"{document}:3:8: tasks.hi.rn: unknown field" in result.stderr
        assert "  3 |   hi: {run: exit 3}" in result.stderr
        assert result.stderr.endswith("1 fault; nothing was submitted\n")


def test_one_refused_document_does_not_keep_the_others_back(ffd: Ffd, network: Network, document: Path) -> None:
    def refuse_first(_: object) -> None:
        if len(network.asked("submit")) == 1:
            raise Refusal("too many", code="limit", field="limits.live_workflows_count")

    network.on["submit"] = refuse_first
    result = ffd("submit", str(document), str(document))
    assert (result.exit_code, result.stdout) == (7, "hello.1\n")
    assert f"error: {document}: too many (limits.live_workflows_count)" in result.stderr


def test_each_refusal_is_told(ffd: Ffd, network: Network, document: Path) -> None:
    network.fail["submit"] = Refusal("too many", code="limit", field="limits.live_workflows_count")
    assert ffd("submit", str(document), str(document)).stderr.count("too many") == 2


def test_what_was_accepted_is_followed_although_another_was_refused(ffd: Ffd, document: Path, story: Story) -> None:
    def refuse_first(_: object) -> None:
        if len(story.network.asked("submit")) == 1:
            raise Refusal("too many", code="limit")

    end(story, "succeeded")
    story.network.on["submit"] = refuse_first
    result = ffd("submit", str(document), str(document), "--wait")
    assert result.exit_code == 7
    assert "hello.1 succeeded" in result.stderr


def test_an_option_wins_over_the_params_file(ffd: Ffd, home: Path, network: Network, document: Path) -> None:
    (home / "work/p.yaml").write_text("lr: 0.1\nsteps: 5\n")
    for verb in ("submit", "run"):
        ffd(verb, str(document), "--params-file", "p.yaml", "-p", "lr=0.2", *ADDRESS)
        sent = network.asked("submit")[-1]
        assert (sent["params"], sent["params_text"]) == ({"steps": 5}, {"lr": "0.2"})


def test_a_wrong_params_file_is_usage_with_its_place(ffd: Ffd, home: Path, document: Path) -> None:
    (home / "work/p.yaml").write_text("a: 1\na: 2\n")
    result = ffd("submit", str(document), "--params-file", "p.yaml")
    assert result.exit_code == 2
    assert "p.yaml:2:1" in result.stderr
    (home / "work/p.yaml").write_text("[1]\n")
    assert ffd("submit", str(document), "--params-file", "p.yaml").exit_code == 2


# ------------------------------------------------------------------------------------------------------- interrupts


def interrupt(_: object) -> None:
    os.kill(os.getpid(), signal.SIGINT)


def test_ctrl_c_without_a_terminal_cancels_and_waits(ffd: Ffd, document: Path, story: Story) -> None:
    network = story.network
    network.hold = anyio.Event()
    network.on["hold"] = interrupt

    def cancelled(_: object) -> None:
        end(story, "cancelled")
        assert network.hold is not None
        network.hold.set()

    network.on["cancel"] = cancelled
    result = ffd("run", str(document), *ADDRESS)
    assert result.exit_code == 9
    assert network.asked("cancel") == [{"ref": "1", "now": False, "key": ""}]
    assert "cancelling hello.1; press ctrl+c again to leave at once" in result.stderr


def test_a_second_ctrl_c_leaves_at_once(ffd: Ffd, document: Path, story: Story) -> None:
    story.network.hold = anyio.Event()
    story.network.on["hold"] = interrupt
    story.network.on["cancel"] = interrupt
    result = ffd("run", str(document), *ADDRESS)
    assert result.exit_code == 130
    assert "hello.1 continues; wait for it with: ffd wait hello.1" in result.stderr


# --------------------------------------------------------------------------------------------------------- embedded


@pytest.fixture
def daemons(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Addresses of the embedded daemons that were started, in place of real ones."""
    started: list[str] = []

    @asynccontextmanager
    async def start(config: Config, pretend: str) -> AsyncIterator[None]:
        started.append(f"{config.address.text} {pretend}".strip())
        yield

    monkeypatch.setattr(embedded, "daemon", start)
    return started


def test_without_a_daemon_one_is_embedded(
    ffd: Ffd, document: Path, story: Story, daemons: list[str], home: Path
) -> None:
    end(story, "succeeded")
    assert ffd("run", str(document), "--pretend", "2x8:H100").exit_code == 0
    assert daemons == [f"unix:{home}/runtime/ffd/ffd.sock 2x8:H100"]
    assert story.network.asked("submit")[0]["base_dir"] == os.getcwd()


def test_who_leaves_an_embedded_daemon_hears_how_to_go_on(
    ffd: Ffd, document: Path, story: Story, daemons: list[str]
) -> None:
    """Naming the built-in state would put the next daemon on a socket where no other verb looks."""
    story.network.on["hold"] = story.network.on["cancel"] = interrupt
    for options, command in (((), "ffd daemon run"), (("--state", "s"), "ffd daemon run --state s")):
        story.network.hold = anyio.Event()
        result = ffd("run", str(document), *options)
        assert result.exit_code == 130
        assert result.stderr.endswith(f"continue it:  {command}\n")


def test_a_file_named_as_its_workflow_is(ffd: Ffd, document: Path) -> None:
    """Other commands take `train`; this one takes `train.yaml`."""
    result = ffd("run", str(document.with_suffix("")))
    assert result.exit_code and result.stderr.endswith(f"; did you mean {document}?\n")


def test_state_gives_it_a_socket_of_its_own(
    ffd: Ffd, document: Path, story: Story, daemons: list[str], home: Path
) -> None:
    end(story, "succeeded")
    assert ffd("run", str(document), "--state", "s").exit_code == 0
    assert daemons == [f"unix:{home}/work/s/ffd.sock"]


def test_never_embedded_where_an_address_was_named(
    ffd: Ffd, network: Network, document: Path, daemons: list[str]
) -> None:
    network.fail["submit"] = Unavailable("cannot reach a daemon at unix:/no/where")
    assert ffd("run", str(document), "--address", "unix:/no/where").exit_code == 5
    assert daemons == []


@pytest.mark.parametrize(
    ("options", "code"),
    [(("--detach",), 5), (("--state", "s", "--address", "unix:/x"), 2), (("--pretend", "1x1:A", *ADDRESS), 2)],
)
def test_what_embedding_cannot_do(
    ffd: Ffd, document: Path, daemons: list[str], options: tuple[str, ...], code: int
) -> None:
    assert ffd("run", str(document), *options).exit_code == code
    assert daemons == []


def test_detach_prints_the_handle_and_leaves(ffd: Ffd, network: Network, document: Path) -> None:
    result = ffd("run", str(document), *ADDRESS, "--detach")
    assert (result.exit_code, result.stdout) == (0, "hello.1\n")
    assert network.asked("watch") == []


def test_it_goes_on_when_somebody_elses_embedded_daemon_leaves(
    ffd: Ffd, document: Path, story: Story, daemons: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    network = story.network
    there = [True, False, False]  # it listens when we start, and not any more when the watch breaks
    monkeypatch.setattr(embedded, "is_listening", lambda address: there.pop(0))
    network.hold = anyio.Event()

    def lost(_: object) -> None:
        fail_hi(story)
        network.hold = None
        network.on.clear()
        raise Unavailable("lost the daemon")

    network.on["hold"] = lost
    result = ffd("run", str(document), "--progress", "json")
    assert result.exit_code == 1
    assert len(daemons) == 1
    assert len(network.asked("submit")) == 1
    assert [json.loads(line)["number"] for line in result.stdout.splitlines()] == list(range(1, 13))


def test_who_is_beaten_to_the_start_uses_the_other_daemon(
    ffd: Ffd, document: Path, story: Story, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Several `ffd run` begin at once: each sees no daemon, and only one can start its own."""
    there = [False, True]
    monkeypatch.setattr(embedded, "is_listening", lambda address: there.pop(0))

    @asynccontextmanager
    async def beaten(config: Config, pretend: str) -> AsyncIterator[None]:
        raise PluginError("another daemon listens there", code="conflict")
        yield

    monkeypatch.setattr(embedded, "daemon", beaten)
    end(story, "succeeded")
    assert ffd("run", str(document)).exit_code == 0


def test_it_goes_on_with_whoever_took_over_meanwhile(
    ffd: Ffd, document: Path, story: Story, daemons: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(embedded, "is_listening", lambda address: True)
    network = story.network
    network.hold = anyio.Event()

    def lost(_: object) -> None:
        fail_hi(story)
        network.hold = None
        network.on.clear()
        raise Unavailable("lost the daemon")

    network.on["hold"] = lost
    assert ffd("run", str(document)).exit_code == 1
    assert (daemons, len(network.asked("submit"))) == ([], 1)


def test_the_live_view_shows_what_matters(story: Story, monkeypatch: pytest.MonkeyPatch) -> None:
    """Drawn without a terminal: running first, then failed, then waiting with the reason, then counts."""
    from rich.console import Console

    from ffd.cli.live import Live
    from ffd.view.workflow_tracker import WorkflowTracker

    network = story.network
    network.task_pages["hello.1"] += [
        TaskPage(workflow="hello.1", name="a", state="waiting", finally_=True),
        TaskPage(workflow="hello.1", name="b", state="waiting"),
    ]
    story.add("TaskOpened", "hi", item_count=1, foreach=None)
    story.attempt("hi", "failed", {"kind": "oom"}, ends=False)
    story.add("TaskOpened", "many", item_count=4, foreach=None)
    story.attempt("many", "succeeded", item=0)
    story.add("ItemAdmitted", "many", 1, 1, places=[["n1", []]])
    story.add("AttemptRunning", "many", 1, 1)
    story.add("TaskOpened", "b", item_count=1, foreach=None)
    board = WorkflowTracker("hello.1", network.task_pages["hello.1"])
    for commit in network.commits:
        board.apply(public(commit[0]))
    live = Live(Console(file=open(os.devnull, "w"), width=100, height=40))  # noqa: SIM115
    with live.console.file:
        live.board = board
        live.reasons = {"b": "no room: 8 H100 asked, 0 free"}
        live.steps = {"hi": "3/9 loss=0.5"}
        assert live.draw(now_ms=60_000).plain.splitlines() == [
            "hello.1 running  59s",
            "  running    many                     ━━━━━───────────────  1/4  1 running  45s",
            "  ended      hi                       53s  3/9 loss=0.5  n1",
            "  queued     b                        no room: 8 H100 asked, 0 free  44s",
            "  waiting    a                        runs at the end",
            "  1 running, 3 queued, 1 waiting, 1 succeeded, 1 ended",
        ]


def test_running_tasks_are_asked_how_far_they_are(story: Story) -> None:
    from ffd.cli.progress_text import steps
    from ffd.view.workflow_tracker import WorkflowTracker

    network = story.network
    for task in ("hi", "many"):
        story.add("TaskOpened", task, item_count=1, foreach=None)
        story.add("AttemptRunning", task, 0, 1)
        page = ItemPage(workflow="hello.1", task=task, item=0, state="running", progress={"step": 3, "total": 9})
        network.item_pages["hello.1", task] = [page]
    board = WorkflowTracker("hello.1", network.task_pages["hello.1"])
    for commit in network.commits:
        board.apply(public(commit[0]))
    assert anyio.run(steps, Client(network), board) == {"hi": "3/9"}  # of the fan-out a bar tells


def test_a_sweep_shows_what_each_item_found(story: Story) -> None:
    from ffd.cli.progress_text import sweeps
    from ffd.view.workflow_tracker import WorkflowTracker

    network = story.network
    story.add("TaskOpened", "many", item_count=3, foreach=None)
    story.add("AttemptRunning", "many", 1, 1)
    network.item_pages["hello.1", "many"] = [
        ItemPage(workflow="hello.1", task="many", item=item, values={"matrix": {"lr": lr}}, **more)
        for item, (lr, more) in enumerate((
            (0.001, {"state": "succeeded", "outputs": {"loss": 0.16123}}),
            (0.01, {"state": "running", "progress": {"step": 3, "total": 9, "loss": 0.5}}),
            (0.1, {"state": "ready"}),
        ))
    ]  # fmt: skip
    board = WorkflowTracker("hello.1", network.task_pages["hello.1"])
    for commit in network.commits:
        board.apply(public(commit[0]))
    assert anyio.run(sweeps, Client(network), board) == {"many": ["lr=0.01  3/9 loss=0.5", "lr=0.001  loss 0.1612"]}


@pytest.mark.parametrize(
    ("task", "item", "said"),
    [
        ("hi", {"outputs": {"loss": 0.5}}, ["  hi  loss=0.5"]),
        ("hi", {}, ["  hi | best is 0.5"]),
        ("many", {"outputs": {"loss": 0.5}, "values": {"matrix": {"lr": 0.1}}}, ["  many  lr=0.1  loss 0.5"]),
    ],
)
def test_a_good_run_ends_with_its_answer(
    ffd: Ffd, document: Path, story: Story, task: str, item: dict[str, object], said: list[str]
) -> None:
    """Outputs of the last task, else the last line that it printed."""
    network = story.network
    page = next(page for page in network.task_pages["hello.1"] if page.name == task)
    network.task_pages["hello.1"] = [msgspec.structs.replace(page, needs=())]
    network.item_pages["hello.1", task] = [
        ItemPage(workflow="hello.1", task=task, item=0, state="succeeded", **item)  # type: ignore[arg-type]
    ]
    network.logs = [lines(task, b"epoch 1\nbest is 0.5\n\n")]
    story.add("TaskOpened", task, item_count=1, foreach=None)
    story.attempt(task, "succeeded")
    story.add("TaskEnded", task, state="succeeded", cause=None)
    end(story, "succeeded")
    result = ffd("run", str(document), *ADDRESS, "--no-logs")
    assert result.stderr.splitlines()[-3:] == ["hello.1 succeeded in 1m00s", *said, "output:  ffd logs hello.1"]


def test_plain_progress_says_why_nothing_goes_on(
    ffd: Ffd, document: Path, story: Story, monkeypatch: pytest.MonkeyPatch
) -> None:
    from ffd.cli import progress

    network = story.network
    story.add("TaskOpened", "hi", item_count=1, foreach=None)
    network.explains["hello.1", "hi", -1] = Explain(subject="hello.1/hi", state="ready", headline="no room")
    network.hold = anyio.Event()
    monkeypatch.setattr(progress, "SILENCE_SECONDS", 0.001)

    def asked(_: object) -> None:
        if network.hold is not None:
            end(story, "cancelled")
            network.hold.set()

    network.on["why"] = asked
    result = ffd("run", str(document), *ADDRESS)
    assert "hi waits: no room" in result.stderr
