"""Measure the daemon's CPU time for a fan-out whose command names files, against 0.5.0, which did not check for edits.

Both daemons run each fan-out at the same time, so that noise affects them alike. The result is the median ratio of a
pair's times. `named_files 3` runs 3 rounds.
"""

import asyncio
from contextlib import AsyncExitStack, chdir
from pathlib import Path
from statistics import median

from bench.daemon import WARMUP_PAUSE_S, Daemon, daemon, document, scratch
from bench.saved_state import RELEASE_0_5_0, ROOT, unpack_source
from bench.table import show, verdict

ITEMS_COUNT = 1_000
TARGET_RATIOS = {"/bin/true": 1.1, "/bin/true 4mb.csv": 1.4}
POLL_S = 0.2


async def cpu_ms_per_item(server: Daemon, command: str, directory: str) -> float:
    task = {"foreach": f"range({ITEMS_COUNT})", "max_parallel": 4, "command": command.split()}
    await asyncio.sleep(WARMUP_PAUSE_S)
    async with server.client() as client:
        began_s = server.cpu_s()
        accepted = await client.submit(document("fan", {"t": task}), base_dir=directory)
        while not (page := await client.get(str(accepted.workflow))).ended_at_ms:
            await asyncio.sleep(POLL_S)
    assert page.state == "succeeded", page.cause
    return 1000 * (server.cpu_s() - began_s) / ITEMS_COUNT


async def compare(earlier: Path, directory: str, rounds_count: int) -> None:
    async with AsyncExitStack() as stack:
        servers = []
        for source in (earlier, ROOT):
            with chdir(source):  # `python -m` imports ffd from the current directory.
                servers.append(await stack.enter_async_context(daemon(inside=directory)))
        async with servers[0].client() as client:
            assert (await client.status()).version == "0.5.0"
        for command, target in TARGET_RATIOS.items():
            pairs = []
            for _ in range(1 + rounds_count):
                pairs.append(await asyncio.gather(*[cpu_ms_per_item(each, command, directory) for each in servers]))
            del pairs[0]  # The first round warms up.
            old_ms, new_ms = map(median, zip(*pairs, strict=True))
            ratios = [new / old for old, new in pairs]
            remark = f"{median(ratios):.2f} times ({min(ratios):.2f} to {max(ratios):.2f}), "
            remark += verdict(median(ratios), target, less=True)
            show([(command, f"{new_ms:.2f} ms against {old_ms:.2f} ms", remark)])


def main(rounds: str = "9") -> None:
    with scratch() as directory:
        Path(directory, "4mb.csv").write_text("1,2,3\n" * 666_000)
        earlier = unpack_source(RELEASE_0_5_0, Path(directory, "source"))
        asyncio.run(compare(earlier, directory, int(rounds)))
