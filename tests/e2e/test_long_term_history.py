"""Read cold logs and the archive as a user does, from a real daemon that is killed along the way."""

import json
import sys
import tempfile
from pathlib import Path

import anyio
import pytest
from click.testing import CliRunner
from support.e2e.history_site import Site
from support.waiting import eventually_async

from ffd.cli.main import main
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.host.config.settings import DaemonSettings, Settings
from ffd.testing.polling import next_poll

pytestmark = pytest.mark.safety

LINES = b"".join(b"line %d \xff\xfe\n" % number for number in range(20_000))
PROGRAM = """
import os, sys, time
sys.stdout.buffer.write(b"".join(b"line %d \\xff\\xfe\\n" % number for number in range(20_000)))
sys.stdout.flush()
while not os.path.exists(sys.argv[1]):
    time.sleep(0.05)
print("key", os.environ["KEY"], end="")
"""
WHOLE = LINES + b"key ***"


async def check_reads(site: Site, resume_id: str) -> None:
    assert (await site.ffd("logs", "talk.1")).stdout_bytes == WHOLE
    assert (await site.ffd("logs", "talk.1", "--since", "1h")).stdout_bytes == WHOLE
    assert (await site.ffd("logs", "talk.1", "--until", "1h")).stdout_bytes == b""
    assert (await site.ffd("logs", "talk.1", "--tail", "2")).stdout_bytes == b"line 19999 \xff\xfe\nkey ***"
    assert [line["text"] for _, lines in await site.log_events(resume_id) for line in lines] == ["key ***"]
    found = await site.ffd("logs", "--grep", r"^line 1999[89] ..$|^key")
    assert found.stdout_bytes.splitlines() == [b"talk.1/t#1 | " + line for line in WHOLE.splitlines()[-3:]]
    stopped = await site.ffd("logs", "--grep", "line", "--max-count", "2", code=7)
    assert len(stopped.stdout_bytes.splitlines()) == 2 and "--max-count (2)" in stopped.stderr
    assert "no matches in 0 runs" in (await site.ffd("logs", "--grep", "line", "--until", "1h")).stderr
    for options in ((), ("--project", "lab")):
        assert (await site.ffd("logs", "--grep", "line", *options, user="other")).stdout_bytes == b""
    for command in ("logs", "describe", "events"):
        await site.ffd(command, "1", user="other", code=6)


async def scenario(site: Site) -> None:
    gate, reader_address = site.directory / "gate", f"unix:{site.directory}/reader"
    task = {"command": [sys.executable, "-c", PROGRAM, str(gate)], "secrets": {"KEY": "api/key"}}
    (site.directory / "talk.json").write_text(json.dumps({"name": "talk", "tasks": {"t": task}}))
    await site.start()
    await site.ffd("submit", str(site.directory / "talk.json"))
    await eventually_async(lambda: site.files("blobs/logs/**/*.gz"))
    while (await site.ffd("logs", "talk.1")).stdout_bytes != LINES:
        await next_poll()
    resume_id, _ = (await site.log_events())[-1]
    site.daemon.kill()
    gate.touch()
    await site.start()
    await site.ffd("wait", "talk.1")
    await eventually_async(lambda: not site.files("runs/1/*.log"))
    await check_reads(site, resume_id)
    assert "has no archive" in (await site.ffd("ls", "--archived", code=7)).stderr
    without_settings = Settings(daemon=DaemonSettings(state_dir=str(site.daemon.state), listen=(reader_address,)))
    async with bootstrap.reading(without_settings), await Client.connect(reader_address) as client:
        (batch,) = [batch async for batch in client.follow_log("1", follow=False)]
        assert "moved to a cold store" in batch.lines[0].dropped_detail
    reads = [("events", "talk.1", "-o", "jsonl"), ("items", "talk.1/t", "-o", "json")]
    before = [(await site.ffd(*command)).stdout for command in reads]
    site.daemon.kill()
    await site.start("[retention]\nsuccess_ms = 1\n[archive]\nenabled = true\n")
    await site.daemon.says('"swept"')
    await check_reads(site, resume_id)
    assert [(await site.ffd(*command)).stdout for command in reads] == before
    assert "Archived:" in (await site.ffd("describe", "talk.1")).stdout
    assert (await site.ffd("ls", "-o", "name")).stdout == ""
    assert (await site.ffd("ls", "--archived", "-o", "name")).stdout == "talk.1\n"
    assert (await site.ffd("ls", "--archived", "-A", "-o", "name", user="other")).stdout == ""
    for command in ("retry", "cancel", "suspend"):
        assert "talk.1 is archived" in (await site.ffd(command, "talk.1", code=7)).stderr
    await check_losses(site)


async def check_losses(site: Site) -> None:
    """Delete the log of the archived `talk.1` and then damage its file, with a healthy workflow beside it."""
    healthy = {"name": "other", "ttl": "1d", "tasks": {"t": {"run": "echo key other"}}}
    (site.directory / "other.json").write_text(json.dumps(healthy))
    await site.ffd("submit", str(site.directory / "other.json"))
    await site.ffd("wait", "other.1")
    for path in site.files("blobs/logs/*/1/**/*.gz"):
        path.unlink()
    site.daemon.kill()
    await site.start("[archive]\nenabled = true\n")
    notice = f"-- bytes 0 to {len(WHOLE)} of the log of t#1 are missing from the cold store --"
    for options in ((), ("-f",), ("--tail", "2"), ("--since", "1h"), ("--grep", "x")):
        assert notice in (await site.ffd("logs", "talk.1", *options, code=7)).stderr
    ((_, (gap,)),) = await site.log_events()
    assert (gap["dropped_bytes"], gap["dropped_reason"], gap["text"]) == (len(WHOLE), "missing", "")
    assert "talk.1/t#1 are missing" in (await site.ffd("logs", "--grep", "key", code=7)).stderr
    site.daemon.kill()
    site.files("blobs/archive/**/*.gz")[0].write_bytes(b"damaged")
    await site.start("[archive]\nenabled = true\n")
    found = await site.ffd("logs", "--grep", "key", code=7)
    assert found.stdout == "other.1/t#1 | key other\n"
    assert "cannot search talk.1" in found.stderr and "1 of 2 runs" in found.stderr
    assert (await site.ffd("ls", "--archived", "-o", "name")).stdout == "talk.1\n"


@pytest.mark.full
def test_logs_and_history_outlast_the_local_files() -> None:
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory:  # short, because it holds a socket
        site = Site(Path(directory))
        try:
            anyio.run(scenario, site)
        finally:
            (site.directory / "gate").touch()
            if site.daemon.process is not None and site.daemon.process.poll() is None:
                site.daemon.stop()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "specify a run"),
        (("--grep", "x", "-f"), "require a run"),
        (("--grep", "x", "--since", "1h", "--until", "2h"), "--since must be longer"),
        (("wf", "--until", "1h", "--tail", "3"), "cannot be combined"),
        (("wf", "--max-count", "3"), "only to a search"),
    ],
)
def test_conflicting_options(arguments: tuple[str, ...], message: str, tmp_path: Path) -> None:
    result = CliRunner().invoke(main, ["logs", *arguments], env={"FFD_ADDRESS": f"unix:{tmp_path}/none"})
    assert result.exit_code == 2 and message in result.stderr
