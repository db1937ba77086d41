"""Save a screenshot of the `ffd demo` dashboard to docs/dashboard.svg, for the README.

Run `python docs/picture.py`. It takes about two minutes.
"""

from __future__ import annotations

import re
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio

from ffd.client.client import Client
from ffd.demo.serve import DemoOptions, cluster
from ffd.tui.app import Dashboard

PICTURE = Path(__file__).with_name("dashboard.svg")
SIZE = (176, 36)  # Wide enough to show every panel of the first screen.
WARMUP_S = 90  # Wait for live activity to replace the simulated history, whose tasks start in bursts.
# Remove web fonts so that viewing the README does not contact a third-party host.
FONTS = re.compile(r"@font-face \{.*?\}\s*", re.DOTALL)


async def draw() -> str:
    with TemporaryDirectory(prefix="ffd-demo-") as directory:
        async with cluster(Path(directory), DemoOptions()) as running, await Client.connect(running.address) as client:
            app = Dashboard(client, name=running.address, is_demo=True)
            async with app.run_test(size=SIZE) as pilot:
                await anyio.sleep(WARMUP_S)
                await pilot.pause()
                return FONTS.sub("", app.export_screenshot(title="ffd demo", simplify=True))


if __name__ == "__main__":
    PICTURE.write_text(anyio.run(draw))
