"""Tests for the list of runs, the overview of a small machine, and the keys for shells, stacks and downloads."""

import io
import itertools
import re
import sys

import pytest
from msgspec.structs import replace
from support.tui.fake_client import ACTIONS, FakeClient, overview, racks
from support.tui.tui_driver import Open

from ffd.cli.viewing import tui
from ffd.core.overview_pages import MapNode, OverviewPage, RackPage, TenantUse
from ffd.core.pages import FailureArtifactPage, ItemPage, TaskPage, WorkflowPage
from ffd.display.refs import parse
from ffd.errors import Refusal
from ffd.protocol.shapes import Caller, LogLines
from ffd.tui.overview_layout import regions
from ffd.tui.shell_command import shell_command

pytestmark = pytest.mark.anyio


def words(screen: str) -> str:
    return " ".join(screen.split())


@pytest.mark.slow
async def test_a_four_gpu_machine_has_no_empty_panel(dashboard: Open, client: FakeClient) -> None:
    node = MapNode(name="box", total_millis=4_000, used_millis={"default": 2_000})
    client.pages[RackPage] = [replace(racks()[0], rack="", nodes=(node,))]
    client.pages[OverviewPage] = [replace(overview(), pending=(), alerts=(), tenants=(TenantUse(tenant="default"),))]
    client.pages[WorkflowPage] = [page for page in client.pages[WorkflowPage] if page.state != "failed"]
    async with dashboard((160, 42), start="overview") as driver:
        screen = await driver.until("step 2 loss 2.27", "loss  ")
        assert re.findall(r"╭─ (\w+)", screen) == ["Runs", "Log", "Curve", "GPUs", "Last"]
        assert "running ada 24 93% 71GiB 41.5 320GiB 2h59m train 31/40 loss=0.03125" in words(screen)
        assert "running ada 10 - - - - 8m59s sim[3]" in words(screen)
        await driver.resize(80, 24)
        screen = await driver.until("PROGRESS", "step 2 loss 2.27")
        assert "running ada 24 93% 2h59m 31/40 loss=0.03125" in words(screen) and "hello.1" in screen


async def test_a_warning_replaces_the_progress(dashboard: Open, client: FakeClient) -> None:
    client.pages[WorkflowPage][0] = replace(client.pages[WorkflowPage][0], warning="a: loss is NaN")
    async with dashboard((80, 24), start="overview") as driver:
        assert "31/40" not in await driver.until("! a: loss is NaN")


async def test_own_runs_come_first_and_have_a_screen(dashboard: Open, client: FakeClient) -> None:
    client.pages[WorkflowPage][0] = replace(client.pages[WorkflowPage][0], by="bob")
    async with dashboard((80, 24), start="overview") as driver:
        screen = await driver.until("bob")
        assert screen.index("etl-daily.311") < screen.index("llm-pretrain.7") < screen.index("hello.1")
        await driver.press("M")
        assert "bob" not in await driver.until("runs  by ada", "hello.1")
        await driver.press("M")
        await driver.until("by all users", "bob")


@pytest.mark.full
async def test_keys_for_a_shell_stacks_and_downloads(dashboard: Open, client: FakeClient) -> None:
    commands: list[tuple[str, ...]] = []

    async def stacks(ref: str, task: str, **query: int) -> None:
        raise Refusal(f"cannot read {ref}/{task}\x1b[2J")

    client.stacks = stacks  # type: ignore[attr-defined]
    client.caller = Caller("ada", ("read", "exec"), ("*",), (*ACTIONS, "exec", "stack", "copy_files"))
    client.pages[TaskPage] = client.pages[TaskPage][1:2]
    model = {"uri": "ffd://default/ab", "size": 2_048}
    client.pages[ItemPage] = [replace(client.pages[ItemPage][1], item=0, outputs={"model": model, "loss": 1})]
    partial = FailureArtifactPage(name="partial", attempt=2, rank=1, uri="ffd://default/cd")
    client.pages[ItemPage][0] = replace(client.pages[ItemPage][0], failure_artifacts=(partial,))
    client.logs.append(LogLines("train", 0, 2, 0, 0, b"wandb: View run at https://wandb.ai/a/b/runs/c\n", 0, 0))
    async with dashboard((200, 42), start="runs", run_command=commands.append) as driver:
        await driver.until("S shell", "t stacks", "F download", "llm-pretrain.7")
        await driver.press("S", "t")
        await driver.until(r"cannot read 42/train\x1b[2J")
        await driver.press("escape", "d")
        await driver.until("W&B run", "https://wandb.ai/a/b/runs/c")
        await driver.press("F")
        await driver.until("model", "2KiB", "train#2:1", "did not succeed", "checkpoint directory")
        for keys, prompt in (("\n-f\n", "? keys"), ("jj\nout/a b\n", "where to save out/a b"), ("\n", "? keys")):
            await driver.paste(keys)
            await driver.until(prompt)
    assert commands == [
        ("exec", "42/train"),
        ("artifact", "get", "--", "42/train", "model", "-f"),
        ("cp", "--", "42/train:out/a b", "."),
    ]


async def test_a_read_only_dashboard_has_no_shell(dashboard: Open, client: FakeClient) -> None:
    client.caller = Caller("ada", ("read", "exec"), ("*",), ("exec",))
    async with dashboard((160, 24), is_readonly=True, run_command=print) as driver:
        screen = await driver.until("F download")
        assert "shell" not in screen and "stacks" not in screen


async def test_the_shell_command_depends_on_the_state(client: FakeClient) -> None:
    async def chosen(ref: str) -> tuple[str, bool]:
        command = await shell_command(client, parse(ref))  # type: ignore[arg-type]
        return " ".join(command.arguments), bool(command.question)

    assert await chosen("llm-pretrain.7/train[0].5") == ("exec 42/train[0].5", False)
    assert await chosen("llm-pretrain.7/train[1]") == ("shell 42/train[1]", True)
    assert await chosen("asr.9") == ("shell 40", True)
    with pytest.raises(Refusal, match="evaluate is not running"):
        await chosen("llm-pretrain.7/evaluate")
    client.pages[WorkflowPage][0] = replace(client.pages[WorkflowPage][0], labels={"ffd-shell": ""})
    assert await chosen("llm-pretrain.7/train") == ("shell 42", False)


@pytest.mark.parametrize("size", [(80, 21), (140, 28), (160, 39)])
def test_any_choice_of_panels_covers_the_screen_exactly(size: tuple[int, int]) -> None:
    for run_count, *lines in itertools.product((1, 9, 50), *[(0, 1, 40)] * 4, (0, 99), (0, 99)):
        optional = dict(zip(("pending", "alerts", "map", "tenants", "log", "curve"), lines, strict=True))
        wanted = {"workflows": run_count, **{name: count for name, count in optional.items() if count}, "trends": 99}
        placed = regions(*size, wanted)
        assert set(wanted) - set(placed) <= {"log", "curve"}
        assert sum(region.area for region in placed.values()) == size[0] * size[1]
        assert all(region.bottom <= size[1] for region in placed.values())
        assert not any(one.overlaps(other) for one, other in itertools.combinations(placed.values(), 2))


@pytest.mark.parametrize(("command", "code", "waits"), [("exec", 0, False), ("exec", 1, True), ("cp", 0, True)])
def test_a_command_gets_the_connection_options_and_its_output_stays_visible(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], command: str, code: int, waits: bool
) -> None:
    interrupting = f'echo "$@"; kill -INT $PPID; exit {code}'  # ctrl+c also reaches the dashboard's process
    monkeypatch.setattr(tui, "module_command", lambda module: ("sh", "-c", interrupting, "ffd"))
    monkeypatch.setattr(sys, "stdin", keyboard := io.StringIO("\n"))
    tui._run_command({"context": "prod"}, (command, "42/train[0]"))
    assert capfd.readouterr().out == f"--context=prod {command} 42/train[0]\n"
    assert bool(keyboard.tell()) == waits


async def test_runs_with_the_same_handle_show_their_projects_on_a_narrow_screen(dashboard, client) -> None:
    first = client.pages[WorkflowPage][0]
    client.pages[WorkflowPage] = [replace(first, project="north"), replace(first, id=99, project="south")]
    async with dashboard((80, 24), start="overview") as driver:
        assert "llm-pretrain.7 south" in words(await driver.until("north"))
