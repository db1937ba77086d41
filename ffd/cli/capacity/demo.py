"""The `ffd demo` command, which runs a temporary simulated cluster (`ffd.cli.demo`) and opens the dashboard on it."""

import shutil
import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from ffd.cli.session import Session, run_async
from ffd.cli.viewing.tui import tui
from ffd.display import terminal
from ffd.errors import PluginError
from ffd.host.installation import module_command
from ffd.protocol.address import state_address

if TYPE_CHECKING:
    from ffd.cli.demo.serve import DemoOptions

SHUTDOWN_TIMEOUT_S = 5.0  # time allowed for the cluster process to exit before it is killed
INTRO = """\
Simulating a cluster of {nodes:,} nodes with 8 GPUs each, at {speed:g}x speed.
To use other ffd commands with this cluster, run this in another terminal:
"""
EXAMPLE_COMMANDS = """
  ffd ls                 list runs
  ffd queue              list pending tasks in scheduling order
  ffd why REF            explain why a run is waiting
  ffd logs REF -f        follow a run's logs
"""


@click.command()
@click.option(
    "--speed",
    type=click.FloatRange(1, 600),
    default=60,
    show_default=True,
    help="Simulation speed relative to real time. At 60, a one-hour task takes one minute.",
)
@click.option(
    "--nodes",
    "nodes_count",
    type=click.IntRange(16, 5_000),
    default=1_000,
    show_default=True,
    help="Number of simulated nodes. Each node has 8 GPUs.",
)
@click.option(
    "--seed",
    type=click.IntRange(0, 1_000_000),
    default=1,
    show_default=True,
    help="Random seed for the generated workload.",
)
@click.option(
    "--no-tui", "is_plain", is_flag=True, help="Print the cluster's address to stdout instead of opening the dashboard."
)
@click.pass_context
def demo(ctx: click.Context, speed: float, nodes_count: int, seed: int, is_plain: bool) -> None:
    """Try ffd on a busy simulated cluster.

    The demo opens the dashboard and uses the real scheduler. You can see why a run is waiting, cancel it, drain a
    node or submit your own workflows. No daemon or GPU is required, and all demo data is deleted on exit.

    Outside a terminal, --no-tui is implied.
    """
    from ffd.cli.demo.serve import DemoOptions

    options = DemoOptions(speed=speed, nodes_count=nodes_count, seed=seed)
    directory = Path(tempfile.mkdtemp(prefix="ffd-demo-"))
    try:
        if is_plain or not (sys.stdin.isatty() and sys.stdout.isatty()):
            run_async(lambda: _serve(directory, options))
        else:
            _run_dashboard(ctx, directory, options)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


async def _serve(directory: Path, options: DemoOptions) -> None:
    """Run the simulated cluster in this process until a signal or `ffd daemon stop` stops it."""
    from ffd.cli.demo.serve import cluster
    from ffd.daemon import bootstrap

    with bootstrap.cancel_on_signals():
        bootstrap.tune()
        async with cluster(directory, options) as running:
            terminal.say(INTRO.format(nodes=options.nodes_count, speed=options.speed))
            print(f"  export FFD_ADDRESS={running.address}", flush=True)
            terminal.say(f"{EXAMPLE_COMMANDS}\nPress ctrl+c to stop the demo.")
            await running.daemon.stopping.wait()


def _run_dashboard(ctx: click.Context, directory: Path, options: DemoOptions) -> None:
    """Open the dashboard and run the simulated cluster in a subprocess, so that neither blocks the other."""
    address = state_address(str(directory))
    intro = INTRO.format(nodes=options.nodes_count, speed=options.speed)
    terminal.say(f"{intro}\n  export FFD_ADDRESS={address}\n{EXAMPLE_COMMANDS}\nStarting ...")
    command = [*module_command("ffd.cli.demo"), str(directory), msgspec.json.encode(options).decode()]
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, start_new_session=True
        ) as process,
    ):
        assert process.stdin is not None and process.stdout is not None
        try:
            import_module("ffd.tui.app")  # overlap this slow import with the cluster's startup
            if process.stdout.readline():
                ctx.ensure_object(Session).flags["address"] = address
                ctx.invoke(tui, is_demo=True)
        finally:
            process.terminate()
            process.stdin.close()  # the subprocess reads stdin until EOF
            try:
                process.wait(SHUTDOWN_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        if process.returncode > 0:
            errors.seek(0)
            raise PluginError(f"the simulated cluster failed: {errors.read().strip()}")
    terminal.say("The simulated cluster has stopped.")
