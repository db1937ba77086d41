"""Save a screenshot of the `ffd demo` dashboard to docs/dashboard.svg, for the README.

Run `python docs/picture.py`. It takes about two minutes.
"""

import re
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio

from ffd.cli.demo.serve import DemoOptions, cluster
from ffd.client.client import Client
from ffd.tui.app import Dashboard
from ffd.tui.screens.runs import WorkflowRows

PICTURE = Path(__file__).with_name("dashboard.svg")
SIZE = (160, 42)
WARMUP_S = 90  # Wait for live activity to replace the simulated history, whose tasks start in bursts.
HIGHLIGHT_S = 1  # Wait for the map to highlight the nodes of the selected workflow.
# Remove web fonts so that viewing the README does not contact a third-party host.
FONTS = re.compile(r"@font-face \{.*?\}\s*", re.DOTALL)


async def draw() -> str:
    with TemporaryDirectory(prefix="ffd-demo-") as directory:
        async with cluster(Path(directory), DemoOptions()) as running, await Client.connect(running.address) as client:
            app = Dashboard(client, name=running.address, is_demo=True)
            async with app.run_test(size=SIZE) as pilot:
                await anyio.sleep(WARMUP_S)
                table = app.screen.query_one(WorkflowRows).table
                table.go(max(range(table.count()), key=lambda row: table.rows[row].counts.get("running", 0)))
                await anyio.sleep(HIGHLIGHT_S)
                await pilot.pause()
                return FONTS.sub("", app.export_screenshot(title="ffd demo", simplify=True))


if __name__ == "__main__":
    PICTURE.write_text(anyio.run(draw))
