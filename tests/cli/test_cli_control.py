"""Tests for the requests, output and exit codes of `ffd wait` and the commands that modify workflows or nodes."""

from pathlib import Path

import anyio
import msgspec
import pytest
from support.cli.cli_network import EventLog, Ffd, Network

from ffd.core.pages import NodePage, RetryPage, RetryTaskPage, WorkflowPage
from ffd.errors import Refusal


@pytest.fixture
def running(network: Network) -> Network:
    network.workflows = [
        WorkflowPage(id=1, handle="hello.1", name="hello", project="default", state="running", number=7),
        WorkflowPage(id=2, handle="hello.2", name="hello", project="default", state="running", number=7),
    ]
    return network


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("cancel hello.1", ("cancel", {"ref": "hello.1", "now": False, "key": ""})),
        ("cancel hello.1 --now --idempotency-key k", ("cancel", {"ref": "hello.1", "now": True, "key": "k"})),
        ("suspend hello.1", ("suspend", {"ref": "hello.1", "key": ""})),
        ("resume hello.1", ("resume", {"ref": "hello.1", "key": ""})),
        ("retry hello.1", ("retry", {"ref": "hello.1", "key": ""})),
        ("set hello.1 priority=0", ("set_priority", {"ref": "hello.1", "priority": 0, "key": ""})),
        ("daemon stop", ("stop_daemon", {})),
    ],
)
def test_control_commands_send_the_expected_request(
    ffd: Ffd, running: Network, arguments: str, expected: tuple[str, dict[str, object]]
) -> None:
    result = ffd(*arguments.split())
    assert result.exit_code == 0, result.stderr
    assert running.calls_to(expected[0]) == [expected[1]]
    expected_stdout = {"stop_daemon": "", "cancel": "hello.1 cancelling\n"}.get(expected[0], "hello.1 running\n")
    assert result.stdout == expected_stdout


@pytest.mark.parametrize(("options", "reject"), [("", False), ("--reject --reason no", True)])
def test_approval_applies_to_a_whole_task(ffd: Ffd, running: Network, options: str, reject: bool) -> None:
    result = ffd("approve", "hello.1/hi", *options.split())
    assert result.stdout == f"hello.1/hi {'rejected' if reject else 'approved'}\n"
    reason = "no" if reject else ""
    expected = {"ref": "hello.1", "task": "hi", "reject": reject, "reason": reason, "key": ""}
    assert running.calls_to("approve") == [expected]
    assert "specify the whole task: hello.1/hi" in ffd("approve", "hello.1/hi[2]").stderr


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("nodes n1", ("node", {"name": "n1"})),
        ("nodes show drain", ("node", {"name": "drain"})),
        ("nodes cordon a b -l rack=r7 --why x", ("cordon", {"labels": {"rack": "r7"}, "why": "x", "key": ""})),
        ("nodes uncordon a b --idempotency-key k", ("uncordon", {"labels": {}, "key": "k"})),
        ("nodes drain a b --grace 2m", ("drain", {"labels": {}, "why": "", "grace_ms": 120_000, "key": ""})),
        ("nodes drain a b --dry-run", ("preview_drain", {"labels": {}, "grace_ms": None})),
        ("queue --project p/q", ("queue", {"project": "p/q"})),
        ("queue", ("queue", {"project": ""})),
    ],
)
def test_cluster_commands_send_the_expected_request(
    ffd: Ffd, network: Network, arguments: str, expected: tuple[str, dict[str, object]]
) -> None:
    network.node_pages = [NodePage(name="n1"), NodePage(name="drain")]
    result = ffd(*arguments.split())
    assert result.exit_code == 0, result.stderr
    more = {"nodes": ("a", "b")} if "labels" in expected[1] else {}
    assert network.calls_to(expected[0]) == [{**more, **expected[1]}]


def test_retry_first_lists_the_tasks_that_will_rerun(ffd: Ffd, running: Network) -> None:
    rerun_tasks = (
        RetryTaskPage(task="shard", state="failed", item_count=1, total_count=3),
        RetryTaskPage(task="merge", state="succeeded", total_count=1),
        RetryTaskPage(task="new"),
    )
    running.retry_page = RetryPage(workflow="hello.1", again=rerun_tasks, again_count=3, kept_count=2, lost=("merge",))
    summary = (
        "hello.1: 3 of 5 tasks run again: shard (1 of 3 items), merge, new (new); "
        "the retry discards the results of merge\n"
    )
    result = ffd("retry", "hello.1", "--yes")
    assert (result.stderr, result.stdout) == (summary, "hello.1 running\n")
    unconfirmed = summary.replace("run again", "would run again").replace("discards", "would discard")
    assert ffd("retry", "hello.1").stderr == unconfirmed
    running.calls.clear()
    assert ffd("retry", "hello.1", "--dry-run").stdout == summary
    assert not running.calls_to("retry")


def test_retry_with_an_updated_workflow_file(ffd: Ffd, running: Network, tmp_path: Path) -> None:
    (tmp_path / "w.yaml").write_text("tasks: {a: {run: x}}")
    arguments = ("retry", "hello.1", "--with", str(tmp_path / "w.yaml"))
    assert ffd(*arguments, "--yes").exit_code == 0
    source = b"tasks: {a: {run: x}}"
    assert running.calls_to("retry") == [{"ref": "hello.1", "key": "", "source": source, "may_lose": True}]
    assert ffd(*arguments, "hello.2").exit_code == 2
    assert ffd("retry", "hello.1", "-p", "a=1").exit_code == 2
    assert ffd("retry", "hello.1", "--pretend", "1x8:H100", "--address", "grpc://a:1").exit_code == 2


def test_a_confirmed_retry_names_the_run_and_round_that_were_shown(
    ffd: Ffd, running: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ffd.cli.session.Session.may_ask", lambda self: True)
    running.retry_page = RetryPage(workflow="hello.2", lost=("a",))
    assert ffd("retry", "hello.2/a", input="y\n").exit_code == 0
    assert running.calls_to("retry") == [{"ref": "2", "key": "", "task": "a", "if_round": 1}]


@pytest.mark.parametrize("other_loss", [{}, {"lost": ("a",)}, {"older_code": ("a",)}])
def test_script_may_discard_only_checkpoints_without_yes(ffd: Ffd, running: Network, other_loss: dict) -> None:
    running.retry_page = RetryPage(workflow="hello.1", lost_checkpoints=("b",), **other_loss)
    result = ffd("retry", "hello.1", "--with", "-", input="tasks: {b: {run: x}}")
    assert "b will restart without checkpoints" in result.stderr
    assert bool(running.calls_to("retry")[0].get("may_lose")) == (not other_loss)


def test_retry_with_an_idempotency_key_ignores_a_preview_conflict(ffd: Ffd, running: Network) -> None:
    running.fail["preview_retry"] = Refusal("hello.1 is running", code="conflict")
    assert ffd("retry", "hello.1", "--idempotency-key", "k").exit_code == 0
    assert ffd("retry", "hello.1").exit_code == 7


def test_error_for_one_workflow_does_not_stop_the_others(ffd: Ffd, running: Network) -> None:
    result = ffd("suspend", "hello.1", "nobody.9", "hello.2")
    assert (result.exit_code, result.stdout) == (6, "hello.1 running\nhello.2 running\n")
    assert 'error: no run "nobody.9"' in result.stderr


def test_error_names_the_affected_workflow(ffd: Ffd, running: Network) -> None:
    running.fail["cancel"] = Refusal("the workflow has ended", code="conflict", field="ref")
    result = ffd("cancel", "hello.1", "hello.2")
    ended = "the workflow has ended"
    assert (result.exit_code, result.stderr) == (7, f"error: hello.1: {ended}\nerror: hello.2: {ended}\n")


def test_global_options_work_before_or_after_the_command(ffd: Ffd, running: Network) -> None:
    ffd("--address", "grpc://a:1", "--project", "p/q", "nodes")
    ffd("--address", "grpc://a:1", "nodes", "--address", "grpc://b:1")
    assert [call["address"] for call in running.calls_to("connect")] == ["grpc://a:1", "grpc://b:1"]
    assert running.calls_to("connect")[0]["project"] == "p/q"


def test_every_connection_is_closed(ffd: Ffd, running: Network) -> None:
    running.fail["nodes"] = Refusal("no", code="forbidden")
    ffd("nodes")
    assert [name for name, _ in running.calls] == ["connect", "nodes", "close"]


# ------------------------------------------------------------------------------------------------------------- wait


def transition(network: Network, event_log: EventLog, kind: str, state: str) -> None:
    """Move the workflow to `state` and emit the corresponding event."""
    event_log.add(kind, state=state)
    network.workflows[0] = msgspec.structs.replace(network.workflows[0], state=state)


@pytest.mark.parametrize(
    ("wanted", "kind", "state", "code"),
    [
        ("ended", "WorkflowEnded", "succeeded", 0),
        ("ended", "WorkflowEnded", "failed", 1),
        ("ended", "WorkflowEnded", "cancelled", 9),
        ("suspended", "WorkflowSuspended", "suspended", 0),
        ("failed", "WorkflowEnded", "failed", 0),
        ("failed", "WorkflowEnded", "succeeded", 1),
        ("suspended", "WorkflowEnded", "cancelled", 9),
    ],
)
def test_wait_detects_a_state_change(ffd: Ffd, running: Network, wanted: str, kind: str, state: str, code: int) -> None:
    event_log = EventLog(running)
    for _ in range(7):
        event_log.add("AttemptRunning", "a", 0, 1)  # these events predate the page that `ffd wait` reads first
    running.hold = anyio.Event()

    def later(_: object) -> None:
        transition(running, event_log, kind, state)
        assert running.hold is not None
        running.hold.set()

    running.on["hold"] = later
    result = ffd("wait", "hello.1", "--for", wanted)
    assert result.exit_code == code, result.stderr
    assert running.calls_to("watch") == [{"ref": "1", "token": "7.0"}]


def test_wait_fails_if_the_state_is_no_longer_reachable(ffd: Ffd, running: Network) -> None:
    running.workflows[0] = msgspec.structs.replace(running.workflows[0], state="succeeded")
    result = ffd("wait", "hello.1", "--for", "running")
    assert result.exit_code == 1
    assert "hello.1 has ended (succeeded), so it will not reach the state `running`" in result.stderr


def test_wait_for_several_workflows_returns_the_first_nonzero_exit_code(ffd: Ffd, running: Network) -> None:
    for index, state in enumerate(("succeeded", "cancelled")):
        running.workflows[index] = msgspec.structs.replace(running.workflows[index], state=state)
    result = ffd("wait", "hello.1", "hello.2", "hello.1")
    assert (result.exit_code, result.stderr) == (9, "hello.1 succeeded\nhello.2 cancelled\nhello.1 succeeded\n")


def test_wait_rejects_an_unknown_workflow_before_waiting(ffd: Ffd, running: Network) -> None:
    assert ffd("wait", "hello.1", "nobody.9").exit_code == 6
    assert running.calls_to("watch") == []


def test_wait_timeout_exits_with_8(ffd: Ffd, running: Network) -> None:
    running.hold = anyio.Event()
    result = ffd("wait", "hello.1", "--timeout", "1ms")
    assert (result.exit_code, result.stderr) == (8, "error: hello.1 has not ended after 1ms\n")
