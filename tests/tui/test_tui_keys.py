"""What keys do: moving, acting, asking; what is left out; and an outage."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Awaitable, Callable

import anyio
import msgspec
import pytest
from fake_client import FAILED, PretendClient, nodes, tasks, workflows
from tui_driver import Hands, Open

from ffd.cli import why
from ffd.core.pages import Explain, GpuPage, NodePage, TaskPage, WorkflowPage
from ffd.errors import Refusal
from ffd.protocol.shapes import Caller, LogLines
from ffd.tui.screens.frame import Frame
from ffd.tui.widgets.table import _natural

Steps = Callable[[Hands], Awaitable[None]]


def play(dashboard: Open, steps: Steps, **more: object) -> None:
    async def work() -> None:
        async with dashboard(**more) as hands:
            await steps(hands)

    anyio.run(work)


def test_each_action_asks_once_and_tells_the_result(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        assert "Cancel llm-pretrain.7 (research/llm) for good?" in await hands.press("x")
        await hands.press("n")
        assert client.calls == []
        assert "llm-pretrain.7 cancelling" in await hands.press("x", "y")
        assert "priority of llm-pretrain.7, 0 to 1000; it is " in await hands.press("e")
        assert "llm-pretrain.7 has priority 700" in await hands.type("700")
        await hands.press("j", "j", "j")
        assert "sweep.2 running" in await hands.press("s", "y")
        await hands.press("colon")
        await hands.type("nodes")
        assert "n-0101 drained; 1 attempt is being stopped there" in await hands.press("D", "y")
        assert "n-0101 cordoned" in await hands.press("u", "y")
        await hands.paste("Ubad fan\n")

    play(dashboard, steps)
    assert client.calls == [
        ("cancel", "42"), ("set_priority", "42", 700), ("resume", "39"), ("drain", "n-0101"), ("cordon", "n-0101"),
        ("cordon", "n-0101", "bad fan"),
    ]  # fmt: skip


def test_a_task_is_approved_or_rejected(dashboard: Open, client: PretendClient) -> None:
    """Offered only for the task under the cursor that waits for it."""
    reason = "waits for the approval of group:leads"
    client.pages[TaskPage][-1] = msgspec.structs.replace(client.pages[TaskPage][-1], state="unapproved", reason=reason)

    async def steps(hands: Hands) -> None:
        assert "a approve" not in await hands.press("enter")
        assert "a approve" in await hands.press("G")
        assert "Approve llm-pretrain.7/publish, so that it starts?" in await hands.press("a")
        assert "llm-pretrain.7/publish approved" in await hands.press("y")
        await hands.press("A")
        assert "llm-pretrain.7/publish rejected" in await hands.type("too low")

    play(dashboard, steps)
    assert client.calls == [("approve", "42", "publish", False, ""), ("approve", "42", "publish", True, "too low")]


def test_what_would_help_is_done_with_its_number(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        await hands.press("w")
        await hands.press("1")  # another document: nothing that can be done from here
        assert client.calls == []
        assert "uncordon=n-0203 set" in await hands.press("2", "y")

    play(dashboard, steps)
    assert client.calls == [("uncordon", "n-0203")]


def test_a_quota_is_raised_where_there_is_one(dashboard: Open, client: PretendClient) -> None:
    what_if = msgspec.structs.replace(client.explain.what_ifs[0], changes=("quota.gpus=+32",))
    client.explain = msgspec.structs.replace(client.explain, what_ifs=(what_if,))

    async def steps(hands: Hands) -> None:
        await hands.press("w")
        await hands.press("1", "y")

    play(dashboard, steps)
    assert client.calls == [("set_quota", "research", {"gpus": {"nominal": 3_232}})]


@pytest.mark.parametrize("is_readonly", [True, False])
def test_who_may_not_is_not_offered_it(dashboard: Open, client: PretendClient, is_readonly: bool) -> None:
    if not is_readonly:
        client.caller = Caller("eve", ("read",), ("*",), ("get", "list"))

    async def steps(hands: Hands) -> None:
        screen = hands.screen()
        assert "why" in screen and "cancel" not in screen and "priority" not in screen
        assert "Cancel" not in await hands.press("x")
        assert ("read-only" in screen) == is_readonly

    play(dashboard, steps, is_readonly=is_readonly)


def test_it_stays_while_the_daemon_is_away(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        client.leave()
        screen = await hands.until("not live since 14:13:20")
        assert "llm-pretrain.7" in screen and "cancel" not in screen
        await hands.press("j")
        assert "2 of 5" in hands.screen()
        client.pages[WorkflowPage][0] = msgspec.structs.replace(client.pages[WorkflowPage][0], state="suspended")
        client.come_back()
        await hands.until("● live", "llm-pretrain.7  ‖ suspended")
        assert "2 of 5" in hands.screen()

    play(dashboard, steps, size=(80, 24))


def test_the_cursor_stays_on_its_row(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        await hands.press("j")
        client.pages[WorkflowPage].insert(0, msgspec.structs.replace(workflows()[0], id=43, handle="newer.1"))
        client.change()
        await hands.until("newer.1", "3 of 6")
        assert "Cancel etl-daily.311" in await hands.press("x")

    play(dashboard, steps)


def test_long_lists_come_page_by_page(dashboard: Open, client: PretendClient) -> None:
    client.pages[NodePage] = [msgspec.structs.replace(nodes()[0], name=f"n-{number:04}") for number in range(1_200)]

    async def steps(hands: Hands) -> None:
        await hands.press("colon")
        await hands.type("nodes")
        await hands.until("1 of 500+")
        await hands.press("G")
        await hands.press("j")
        await hands.until("501 of 1000+", "n-0500")
        await hands.press("G")
        await hands.press("j")
        await hands.until("1001 of 1200", "n-1000")
        await hands.press("k")
        await hands.until("1000 of 1000+", "n-0999")

    play(dashboard, steps)


def test_a_list_stays_sorted(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        def names() -> list[str]:
            return re.findall(r"^(\S+\.\d+) ", hands.screen(), re.MULTILINE)

        as_given = names()
        assert "WORKFLOW↑" in await hands.press("o")
        assert names() == sorted(as_given)
        assert "WORKFLOW↓" in await hands.press("O")
        assert names() == sorted(as_given, reverse=True)
        while "TOOK↓" not in hands.screen():
            await hands.press("o")
        longest = names()
        newer = msgspec.structs.replace(workflows()[0], id=43, handle="newer.1", started_at_ms=1)
        client.pages[WorkflowPage].append(newer)
        client.change()
        await hands.until("newer.1")
        assert names() == ["newer.1", *longest]
        assert "sort the other way round" in await hands.press("question_mark")
        await hands.press("escape")
        while re.search("[↑↓]", hands.screen()):
            await hands.press("o")
        assert names() == [*as_given, "newer.1"]

    play(dashboard, steps)


def test_numbers_in_texts_are_sorted_as_numbers() -> None:
    assert sorted(["n-10", "n-9", "", "N-1", "1,204", "47"], key=_natural) == ["", "47", "1,204", "N-1", "n-9", "n-10"]
    found = ["loss=-2e-05", "loss=-0.5", "loss=0.02", "loss=1e-05", "loss=3.5"]
    assert sorted(found, key=_natural) == ["loss=-0.5", "loss=-2e-05", "loss=1e-05", "loss=0.02", "loss=3.5"]


def test_a_workflow_of_another_project_is_named_as_on_the_command_line(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        await hands.press("colon")
        assert "llm-pretrain.7 why" in await hands.type("why llm-pretrain.7 --project research/llm")
        await hands.press("escape", "colon")
        assert "no workflow 'x.1'" in await hands.type("logs --project=research x.1")

    play(dashboard, steps)
    assert client.calls == [("in_project", "research/llm"), ("in_project", "research")]


def test_a_filter_keeps_what_matches(dashboard: Open) -> None:
    async def steps(hands: Hands) -> None:
        await hands.press("slash")
        screen = await hands.type("research sus")
        assert "sweep.2" in screen and "llm-pretrain.7" not in screen and "/research sus" in screen
        assert "llm-pretrain.7" in await hands.press("escape")
        await hands.press("g", "j", "slash")
        assert "/research  1 of 2" in await hands.type("research")

    play(dashboard, steps)


def test_logs_are_searched_and_the_first_failure_is_a_key_away(dashboard: Open, client: PretendClient) -> None:
    client.explain = Explain(subject="asr.9", state="failed", headline="failed", cause=FAILED)

    async def steps(hands: Hands) -> None:
        await hands.press("l")
        await hands.press("slash")
        assert "/loss: 3 found" in await hands.type("loss")
        assert "NCCL" not in await hands.press("ampersand")
        await hands.press("f")
        screen = await hands.until("train[0]#2:5")
        assert "step 1 loss 2.30" in screen and "step 1 loss 2.31" not in screen

    play(dashboard, steps)


def test_logs_begin_at_their_end(dashboard: Open, client: PretendClient) -> None:
    written = b"".join(b"step %d\n" % number for number in range(500))
    client.logs = [LogLines("train", 0, 1, 0, 0, written, 0, len(written))]

    async def steps(hands: Hands) -> None:
        assert "step 499" in await hands.press("l")
        assert "step 499" in await hands.resize(120, 12)
        assert "step 499" in await hands.resize(120, 30)
        screen = await hands.press("g")
        assert "step 0" in screen and "step 499" not in screen

    play(dashboard, steps)


def test_it_answers_what_ffd_why_answers(dashboard: Open, client: PretendClient) -> None:
    answer = why.text(client.explain)

    async def steps(hands: Hands) -> None:
        screen = re.sub(r"[○✓✗] ", "", await hands.press("w"))
        shown = " ".join(screen.split())
        for line in answer.splitlines():
            said = " ".join(line.removeprefix("- ").split())
            assert said in shown, said

    play(dashboard, steps, size=(180, 48))


def test_no_control_byte_of_data_reaches_the_terminal(dashboard: Open, client: PretendClient) -> None:
    evil = "\x1b[2J\x1b]0;x\x07\u202e\n"
    cause = msgspec.structs.replace(FAILED, message=evil, node=evil, tail=evil)
    client.explain = Explain(subject="a.1/b", state="failed", headline=evil, cause=cause, tail=evil, hints=(evil,))
    for kind in (WorkflowPage, TaskPage):
        client.pages[kind] = [msgspec.structs.replace(page, cause=cause) for page in client.pages[kind]]
    client.pages[WorkflowPage][0] = msgspec.structs.replace(client.pages[WorkflowPage][0], by=evil, project=evil)
    client.logs = [msgspec.structs.replace(client.logs[0], data=evil.encode() * 3)]

    async def steps(hands: Hands) -> None:
        for keys in (("j",), ("w",), ("escape", "d"), ("escape", "l"), ("escape", "enter"), ("j", "d")):
            screen = await hands.press(*keys)
            assert not re.search("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e]", screen), keys

    play(dashboard, steps, size=(250, 30))


def test_time_passes_while_the_program_ends(dashboard: Open) -> None:
    """Screens lose what is on them before they are gone themselves."""

    async def steps(hands: Hands) -> None:
        for key in ("w", "d"):
            await hands.press(key)
            frame = hands.app.screen
            assert isinstance(frame, Frame)
            await frame.query("*").remove()
            frame.on_screen_resume()
            hands.app.tick()

    play(dashboard, steps)


def test_a_workflow_is_seen_from_six_sides(dashboard: Open) -> None:
    async def steps(hands: Hands) -> None:
        await hands.press("enter", "j")
        assert "2 of 4" in await hands.press("2")  # the cursor stays on its task, here and in the graph
        assert "2 of 4" in await hands.press("j", "k", "3")
        assert "train[0]#1 ended failed" in await hands.press("4")
        assert "tokenize.rows  [1000,1200]" in await hands.press("5")
        assert "torchrun train.py" in await hands.press("6")
        assert "› train why" in await hands.press("w")
        assert "pulse › workflows  1 of 5" in await hands.press("escape", "escape")

    play(dashboard, steps, size=(150, 40))


def test_each_part_of_the_pulse_has_its_keys(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        assert "Cancel llm-pretrain.7" in await hands.press("x")
        screen = await hands.press("n", "tab")
        assert "$ ffd queue" in screen and "cancel" not in screen
        assert "llm-pretrain.7/evaluate why" in await hands.press("enter")
        await hands.press("escape", "tab")
        assert "asr.9 running" in await hands.press("r", "y")

    play(dashboard, steps, size=(150, 40), start="pulse")
    assert client.calls == [("retry", "40")]


def test_the_cursor_goes_through_all_parts_of_the_pulse(dashboard: Open) -> None:
    async def steps(hands: Hands) -> None:
        assert "1 of 3  $ ffd ls" in hands.screen()
        assert "1 of 3  $ ffd queue" in await hands.press("j", "j", "j")
        assert "3 of 3  $ ffd ls" in await hands.press("k")
        assert "$ ffd gpus" in await hands.press("k", "k", "k", "k")

    play(dashboard, steps, start="pulse", size=(100, 40))


def test_a_cursor_that_nobody_moved_stays_near_what_is_new(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        first = workflows()[0]
        for number in range(43, 73):
            client.pages[WorkflowPage].insert(0, msgspec.structs.replace(first, id=number, handle=f"newer.{number}"))
            client.change()
            assert f"newer.{number} " in await hands.rest()
        await hands.press("j")
        for number in range(73, 103):
            client.pages[WorkflowPage].insert(0, msgspec.structs.replace(first, id=number, handle=f"newer.{number}"))
            client.change()
            await hands.rest()
        assert "newer.102" not in hands.screen()

    play(dashboard, steps)


def test_the_daemon_finds_what_a_filter_names(dashboard: Open) -> None:
    async def steps(hands: Hands) -> None:
        await hands.press("slash")
        assert "1 of 2" in await hands.type("state=failed,suspended")
        assert "1 of 5" in await hands.press("escape")

    play(dashboard, steps)


def test_a_terminal_without_unicode_gets_ascii(dashboard: Open) -> None:
    async def steps(hands: Hands) -> None:
        assert hands.screen().isascii() and "* running" in hands.screen() and "> open" in hands.screen()
        assert "+----" in await hands.press("x")
        assert "? " not in (await hands.press("n", "enter", "2")).replace("? keys", "")

    play(dashboard, steps, is_ascii=True)


def test_a_terminal_may_be_without_colour(dashboard: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")

    async def steps(hands: Hands) -> None:
        assert "llm-pretrain.7" in hands.screen()
        strips = hands.app.screen._compositor.render_strips()
        styles = [segment.style for strip in strips for segment in strip if segment.style]
        assert all(style.color is None or style.color.is_default for style in styles)
        assert any(style.reverse for style in styles)

    play(dashboard, steps)


@pytest.mark.parametrize("word", ["why", "logs", "describe"])
def test_a_refusal_stays_on_the_screen(dashboard: Open, client: PretendClient, word: str) -> None:
    async def refuse(*asked: object, **more: object) -> None:
        raise Refusal("'train.1' may be 6 or 1", hint="write the number")

    async def refuse_all(ref: str) -> AsyncIterator[TaskPage]:
        await refuse()
        yield tasks()[0]

    client.why, client.get, client.all_tasks = refuse, refuse, refuse_all  # type: ignore[assignment, method-assign]

    async def steps(hands: Hands) -> None:
        await hands.paste(f":{word} train.1\n")
        hands.app.screen._unsay()  # type: ignore[attr-defined]
        assert "may be 6 or 1" in await hands.rest()

    play(dashboard, steps)


def test_an_answer_that_comes_while_it_ends_harms_nothing(dashboard: Open) -> None:
    async def work() -> None:
        async with dashboard() as hands:
            pass
        hands.app.update_frame()
        hands.app.tick()

    anyio.run(work)


def test_a_simulated_cluster_is_called_so(dashboard: Open) -> None:
    async def steps(hands: Hands) -> None:
        assert "ffd simulated cluster" in hands.screen() and "prod-a" in hands.screen()
        await hands.press("colon")
        assert "The simulated cluster ends with it." in await hands.type("quit")

    play(dashboard, steps, is_demo=True)


def test_what_is_covered_asks_for_nothing(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        assert GpuPage in client.watched
        await hands.paste(":nodes\n")
        client.change()
        await hands.rest()
        assert client.watched == [NodePage]
        await hands.press("escape")
        assert GpuPage in client.watched

    play(dashboard, steps, start="pulse", size=(150, 40))


def test_why_it_waited_is_not_said_of_what_runs(dashboard: Open, client: PretendClient) -> None:
    page = client.pages[WorkflowPage][0]
    client.pages[WorkflowPage][0] = msgspec.structs.replace(page, counts={"ready": 3})

    async def steps(hands: Hands) -> None:
        await hands.until("· waiting", "asks 4 x (8 GPUs)")
        client.pages[WorkflowPage][0] = page
        client.change()
        await hands.until("1 running, 2 queued")

    play(dashboard, steps, size=(180, 24))


def test_keys_typed_ahead_go_where_they_are_meant(dashboard: Open, client: PretendClient) -> None:
    async def steps(hands: Hands) -> None:
        assert "n-0101" in await hands.paste(":nodes\n")
        assert "llm-pretrain.7" in await hands.paste(":workflows\n")
        screen = await hands.paste("/sweep sus\n")
        assert "sweep.2" in screen and "llm-pretrain.7" not in screen and "/sweep sus" in screen

    play(dashboard, steps)
    assert client.calls == []


def test_where_one_can_go(dashboard: Open) -> None:
    async def steps(hands: Hands) -> None:
        await hands.press("colon")
        assert "there is no 'nonsense'" in await hands.type("nonsense")
        await hands.press("colon")
        assert "not a valid reference" in await hands.type("why a/b/c")
        await hands.press("colon")
        assert "would start now" in await hands.type("why llm-pretrain.7/evaluate")
        await hands.press("colon")
        await hands.type("queue")
        assert "llm-pretrain.7/evaluate why" in await hands.press("enter")
        await hands.press("colon")
        assert "Leave the dashboard? Workflows go on without it." in await hands.type("q")

    play(dashboard, steps, size=(180, 48))
