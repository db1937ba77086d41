"""Test secrets, submissions from a task and cached artifacts on a real daemon that team members reach with tokens."""

import json
import sys
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon

from ffd.client import Client
from ffd.core.pages import WorkflowPage
from ffd.plugins.auth.tokens import add_token
from ffd.protocol.shapes import Submission

pytestmark = pytest.mark.safety

SECRET = "sk-4f1c9a77e2"


def submission(base_dir: str = "", **tasks: dict[str, Any]) -> Submission:
    return Submission(source=json.dumps({"name": "w", "fail_fast": False, "tasks": tasks}).encode(), base_dir=base_dir)


async def run(client: Client, request: Submission) -> WorkflowPage:
    workflow = str((await client.submit_one(request)).workflow)
    async for _ in client.watch(workflow, token="0.0"):
        pass
    return await client.get(workflow)


async def scenario(directory: Path) -> None:
    token = add_token(directory / "tokens.toml", "ci", ["*"], False)
    (directory / "secrets" / "api").mkdir(parents=True)
    (directory / "secrets" / "api" / "KEY").write_text(SECRET)
    settings = f'daemon.tokens_file = "{directory}/tokens.toml"\nlocal.secrets_dir = "{directory}/secrets"'
    (directory / "ffd.toml").write_text(settings)
    daemon = RealDaemon(directory / "state", "--config", str(directory / "ffd.toml"))
    model = {"path": "$FFD_CHECKPOINT_DIR/m"}
    train = {"run": 'seq 200000 > "$FFD_ARTIFACT_m"', "artifacts": {"m": model}, "checkpoint": True, "cache": True}
    leak = {"run": 'echo "n=$KEY" >> "$FFD_OUTPUT"; set -x; test -z "$KEY"', "secrets": {"KEY": "api"}}
    child = "import ffd; ffd.submit({'name': 'child', 'tasks': {'t': {'run': 'true'}}})"
    await daemon.start()
    try:
        async with await Client.connect(daemon.address, token=token) as client:
            page = await run(
                client, submission(leak=leak, train=train, parent={"command": [sys.executable, "-c", child]})
            )
            assert page.cause.tail == "+ test -z ***"
            assert (await client.get("child")).by == "ci"
            sweep = {"run": "true", "foreach": [1, 2], "files": {"c": "${{ item }}"}, "secrets": {"KEY": "typo"}}
            missing, serial = (await client.submit_one(submission(str(directory), sweep=sweep))).warnings
            assert missing.startswith("secret typo/KEY does not exist") and "will run one at a time" in serial
        daemon.kill()
        await daemon.start()
        async with daemon.client() as client:
            page = await run(client, submission(train=train))
            assert [task.reused_count for task in await client.tasks(str(page.id))] == [1]
            assert (daemon.state / "runs" / "1" / "used-by" / str(page.id)).exists()
    finally:
        daemon.stop()
    assert not [path for path in daemon.state.rglob("*") if path.is_file() and SECRET.encode() in path.read_bytes()]


@pytest.mark.slow
def test_secrets_attribution_and_cached_artifacts(tmp_path_factory: Any) -> None:
    anyio.run(scenario, tmp_path_factory.mktemp("team"))
