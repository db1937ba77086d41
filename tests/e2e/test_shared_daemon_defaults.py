"""Test what a daemon does by default once it has tokens, and so other users."""

from pathlib import Path

import pytest
from support.e2e.team import team_daemon

pytestmark = [pytest.mark.process, pytest.mark.safety]


def test_the_owner_needs_a_token_on_a_tcp_port_and_tasks_see_no_unrequested_gpus(tmp_path: Path) -> None:
    with team_daemon(tmp_path, "") as users:
        owner, ana = users["owner"], users["ana"]
        owner("whoami")
        refused = owner("whoami", "--address", ana.env["FFD_ADDRESS"], code=4)
        assert "a token is required" in refused.stderr

        task = "{env: {CUDA_VISIBLE_DEVICES: '0'}, run: 'echo \"sees [$CUDA_VISIBLE_DEVICES]\"'}"
        ana.write({"w.yaml": f"{{name: gpus, tasks: {{t: {task}}}}}"})
        ana("run", "w.yaml")
        assert "sees []" in ana("logs", "gpus/t").stdout
