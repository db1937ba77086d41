"""A shell is submitted only if its user could enter it, and is otherwise an ordinary submission."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.api.scripted import FixedAuth, served
from support.api.task_owners import ANA, READER, add_run

from ffd.api.auth import audit
from ffd.client.shell_client import submit_shell
from ffd.core.packed_env import pack_shell, shell_settings
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities, Grant
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.anyio, pytest.mark.process]
STAGES = Capabilities(stages_tasks=True, has_files=False)
SHELL = Submission(source=b'{"defaults": {"resources": {"gpus": 2}}}', project="team")
WITH_EXEC = replace(ANA, grants=(*ANA.grants, Grant("team", "exec")))


@pytest.mark.parametrize("is_on", [False, True])
async def test_a_shell_needs_write_and_the_permission_to_enter_it(tmp_path: Path, is_on: bool) -> None:
    auth = FixedAuth(ANA)
    async with (
        served(tmp_path, auth=auth, capabilities=STAGES, exec_own_tasks=is_on) as daemon,
        daemon.client() as client,
    ):
        for auth.principal, ref, missing in (
            (READER, "", "write"),
            (replace(ANA, grants=(Grant("team", "exec"),)), "", "write"),
            (replace(ANA, is_job=True), "", "exec"),
            (ANA, add_run(daemon, "bob"), "exec"),
            *(() if is_on else [(ANA, "", "exec")]),
        ):
            with pytest.raises(Refusal, match=f"requires the {missing} permission"):
                await submit_shell(client, SHELL, "30m", ref)
        assert not daemon.engine.commands
        auth.principal = ANA if is_on else WITH_EXEC
        await submit_shell(client, SHELL, "90s")
        ((task,),) = [command.spec.tasks for command in daemon.engine.commands]
        assert task.resources.gpu_count == 2 and shell_settings(task.env) == {"idle": "90s", "idle_s": 90}
        entries = (await audit.search(daemon.engine.stored_records)).entries
        assert [(entry.user, entry.action) for entry in entries if entry.outcome == "ok"] == [("ana", "submit")]


async def test_bad_requests_are_refused_and_no_file_can_pose_as_a_shell(tmp_path: Path) -> None:
    async with served(tmp_path, auth=FixedAuth(WITH_EXEC), capabilities=STAGES) as daemon, daemon.client() as client:
        for source, idle in (
            *((SHELL.source, idle) for idle in ("", "0s", "soon")),
            *((source, "1m") for source in (b"", b"[]", b'{"defaults": 1}', b'{"defaults": {"resources": []}}')),
        ):
            with pytest.raises(Refusal, match="expected"):
                await submit_shell(client, replace(SHELL, source=source), idle)
        forged = {"name": "a", "tasks": {"a": {"run": "true", "env": pack_shell({})}}}
        with pytest.raises(Refusal):
            await client.submit(json.dumps(forged).encode(), project="team")
        assert not daemon.engine.commands
