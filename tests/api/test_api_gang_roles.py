"""Gang roles through the API: the runtime must support them, and each role gets only what is its own."""

import json
import sys
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest
from support.api.local_daemon import daemon, ended
from support.api.scripted import served

from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission
from ffd.testing.builders import from_yaml

pytestmark = [pytest.mark.anyio, pytest.mark.process]
SERVER = """
import ffd, http.server, os
refused = []
for call in (lambda: ffd.set_output("got", "server"), lambda: ffd.save_checkpoint({})):
    try:
        call()
    except ffd.errors.Refusal as error:
        refused.append(error.message)
os.chdir(os.environ["FFD_SPOOL_DIR"])
open("state", "w").write(f"{len(os.environ['KEY'])} {len(os.environ['OWN'])} {refused}")
address = "127.0.0.1", int(os.environ["FFD_PORT_http"])
http.server.HTTPServer(address, http.server.SimpleHTTPRequestHandler).serve_forever()
"""
TRAINER = """
import ffd, http.client, os
link = http.client.HTTPConnection(os.environ["FFD_ADDRS_server_http"])
link.request("GET", "/state")
assert ffd.save_checkpoint({}) and "OWN" not in os.environ
ffd.set_output("got", f"{len(os.environ['KEY'])} {link.getresponse().read().decode()}")
open(os.environ["FFD_ARTIFACT_model"], "w").write("weights")
"""


def workflow(directory: Path) -> bytes:
    server = {"service": True, "ports": ["http"], "ready": {"port": "http"}, "secrets": {"KEY": "b/k", "OWN": "c/k"}}
    task = {
        "secrets": {"KEY": "a/k"},
        "outputs": {"got": "string"},
        "artifacts": {"model": {"path": str(directory / "model")}},
        "roles": {
            "server": {**server, "command": [sys.executable, "-c", SERVER]},
            "trainer": {"command": [sys.executable, "-c", TRAINER]},
        },
    }
    return json.dumps({"name": "w", "tasks": {"t": task}}).encode()


async def test_a_runtime_without_gang_roles_refuses_them(tmp_path: Path) -> None:
    async with served(tmp_path, capabilities=Capabilities(stages_tasks=True)) as server, server.client() as client:
        with pytest.raises(Refusal, match="does not support gang roles"):
            await client.submit(b"tasks: {t: {roles: {a: {run: x}}}}")
        assert not server.engine.commands


@pytest.mark.safety
async def test_each_role_gets_its_own_secrets_and_only_the_lead_role_has_results(tmp_path: Path) -> None:
    async with daemon(tmp_path) as client:
        for name, length in (("a/k", 11), ("b/k", 12), ("c/k", 13)):
            await client.set_secret(name, "x" * length)
        item = await ended(client, str((await client.submit(workflow(tmp_path))).workflow))
    assert item.state == "succeeded", item.cause
    refused = [
        f"the gang role server cannot {action}; only trainer, the first that is not a service, can"
        for action in ("set outputs", "save checkpoints")
    ]
    assert item.outputs["got"] == f"11 12 13 {refused}" and item.outputs["model"]["size"] == len("weights")


async def test_every_way_to_submit_refuses_a_role_that_can_never_fit(tmp_path: Path) -> None:
    small, large = (b"{name: w, tasks: {t: {roles: {a: {run: exit 1, resources: {gpus: %d}}}}}}" % n for n in (0, 64))
    async with daemon(tmp_path) as client:
        await client.submit(small, dry_run=True)
        await ended(client, (await client.submit(small)).handle)
        for call in (
            partial(client.submit, large),
            partial(client.submit, large, dry_run=True),
            partial(client.set_schedule, "nightly", Timetable("0 0 1 1 *"), Submission(source=large)),
            partial(client.preview_retry, "w.1", document=Submission(source=large)),
            partial(client.retry, "w.1", document=Submission(source=large)),
        ):
            with pytest.raises(Refusal, match="task t can never run here: gang role a fits on no node"):
                await call()
        assert (await client.preview_retry("w.1", document=Submission(source=small))).again_count == 1


@pytest.mark.parametrize(("other", "is_valid"), [("a/b/c", False), ("a.b/c", True), ("ab", True)])
def test_a_file_of_one_role_cannot_be_a_directory_of_another(other: str, is_valid: bool) -> None:
    roles = {"t": {"run": "x", "files": {"a": "", "a-": ""}}, "u": {"run": "x", "files": {other: ""}}}
    with nullcontext() if is_valid else pytest.raises(ValueError, match="`a` cannot be both a file and the directory"):
        from_yaml(json.dumps({"tasks": {"rl": {"roles": roles}}}))
