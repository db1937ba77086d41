"""The verb `demo`: a busy cluster to look at, in the dashboard or with the other verbs. It is gone when this ends.

Never here: the cluster (`ffd.demo`), the dashboard (`ffd.tui`).
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ffd.cli.session import Session, run_async
from ffd.cli.tui import tui
from ffd.errors import PluginError
from ffd.protocol.address import state_address
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.demo.serve import Asked

END_S = 5.0  # the cluster's process has so long to end by itself
WHAT = """\
A simulated cluster: {nodes:,} nodes of 8 GPUs, {speed:g} times as fast as real ones.
Every other command works on it too. In another terminal, begin with
"""
VERBS = """
  ffd ls                 list workflows
  ffd queue              list what is waiting, in starting order
  ffd why REF            see why it is waiting, and what would help
  ffd logs REF -f        read what it prints
"""


@click.command()
@click.option(
    "--speed",
    type=click.FloatRange(1, 600),
    default=60,
    show_default=True,
    help="How many times as fast as a real cluster: at 60, a task of an hour takes a minute.",
)
@click.option(
    "--nodes",
    "nodes_count",
    type=click.IntRange(16, 5_000),
    default=1_000,
    show_default=True,
    help="Nodes of eight GPUs each.",
)
@click.option(
    "--seed", type=click.IntRange(0, 1_000_000), default=1, show_default=True, help="Another seed gives other work."
)
@click.option("--no-tui", "is_plain", is_flag=True, help="Open no dashboard; print the address on stdout once it runs.")
@click.pass_context
def demo(ctx: click.Context, speed: float, nodes_count: int, seed: int, is_plain: bool) -> None:
    """Open the dashboard on a busy simulated cluster. Needs no daemon and no GPU, and leaves nothing behind.

    The scheduler is the real one: see why something is waiting, cancel it, drain a node, submit workflows of yours.
    Without a terminal it is as with --no-tui.
    """
    from ffd.demo.serve import Asked

    asked = Asked(speed=speed, nodes_count=nodes_count, seed=seed)
    folder = Path(tempfile.mkdtemp(prefix="ffd-demo-"))
    try:
        if is_plain or not (sys.stdin.isatty() and sys.stdout.isatty()):
            run_async(lambda: _serve(folder, asked))
        else:
            _show(ctx, folder, asked)
    finally:
        shutil.rmtree(folder, ignore_errors=True)


async def _serve(folder: Path, asked: Asked) -> None:
    """In this process, until a signal or `ffd daemon stop`."""
    from ffd.daemon import bootstrap
    from ffd.demo.serve import cluster

    with bootstrap.ended_by_signals():
        bootstrap.tune()
        async with cluster(folder, asked) as running:
            terminal.say(WHAT.format(nodes=asked.nodes_count, speed=asked.speed))
            print(f"  export FFD_ADDRESS={running.address}", flush=True)
            terminal.say(f"{VERBS}\nPress ctrl+c to end it.")
            await running.daemon.stopping.wait()


def _show(ctx: click.Context, folder: Path, asked: Asked) -> None:
    """The dashboard, while the cluster runs in a process of its own: neither makes the other wait."""
    import msgspec

    address = state_address(str(folder))
    what = WHAT.format(nodes=asked.nodes_count, speed=asked.speed)
    terminal.say(f"{what}\n  export FFD_ADDRESS={address}\n{VERBS}\nStarting ...")
    command = [sys.executable, "-m", "ffd.demo", str(folder), msgspec.json.encode(asked).decode()]
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, start_new_session=True
        ) as process,
    ):
        assert process.stdin is not None and process.stdout is not None
        try:
            import_module("ffd.tui.app")  # takes as long as the cluster's start: at the same time
            if process.stdout.readline():
                ctx.ensure_object(Session).flags["address"] = address
                ctx.invoke(tui, is_demo=True)
        finally:
            process.terminate()
            process.stdin.close()  # it reads there until the end
            try:
                process.wait(END_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        if process.returncode > 0:
            errors.seek(0)
            raise PluginError(f"the simulated cluster has failed: {errors.read().strip()}")
    terminal.say("The simulated cluster has ended.")
