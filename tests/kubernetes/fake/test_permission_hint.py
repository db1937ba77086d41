"""`ffd why` names the user of a pod that fails on a permission."""

import json
from pathlib import Path
from typing import Any

import anyio
import msgspec
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import fake_world

import ffd
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.permission_hint import GUIDE, permission_hint

MKDIR = "mkdir: cannot create directory '/workspace': Permission denied"


@pytest.mark.parametrize(
    ("pod_id", "container_id", "reported_id", "expected"),
    [
        (1000, None, None, "UID 1000: write below"),
        (1000, 2000, None, "UID 2000: write below"),
        (None, None, 101, "UID 101: write below"),
        (None, None, 0, "root (UID 0): root is still"),
        (None, None, None, "its image's default user: unless"),
    ],
)
def test_the_user_comes_from_the_pod(pod_id: Any, container_id: Any, reported_id: Any, expected: str) -> None:
    containers = [
        {"name": "proxy", "securityContext": {"runAsUser": 1337}},
        {"name": "task", "securityContext": {"runAsUser": container_id}},
    ]
    fields = {
        "metadata": {},
        "spec": {"securityContext": {"runAsUser": pod_id}, "containers": containers},
        "status": {"containerStatuses": [{"name": "task", "user": {"linux": {"uid": reported_id}}}]},
    }
    assert f"the pod ran as {expected}" in permission_hint(msgspec.convert(fields, Pod), MKDIR)


@pytest.mark.parametrize(
    ("output", "has_hint"),
    [
        ("PermissionError: [Errno 13] Permission denied: '/root/.cache'", True),
        ("chown: changing ownership of '/opt': Operation not permitted", True),
        ("dpkg: error: requested operation requires superuser privilege", True),
        ('exec: "/root/train": stat /root/train: permission denied', True),
        ("git@example.com: Permission denied (publickey).", False),
        ("ValueError: bad shape", False),
    ],
)
def test_only_a_local_permission_gets_the_hint(output: str, has_hint: bool) -> None:
    assert bool(permission_hint(msgspec.convert({"metadata": {}}, Pod), output)) == has_hint


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.slow
async def test_the_cause_and_the_retries_stay(tmp_path: Path) -> None:
    task = {"command": ["a"], "template": "other", "retry": {"max": 1, "backoff": "1ms"}}
    (tmp_path / "w.json").write_text(json.dumps({"tasks": {"a": task}}))
    async with fake_world(tmp_path) as world:
        world.nodes.behave = lambda pod: Life(exit_code=1, log=(MKDIR,))
        config = Path(config_of(world))
        config.write_text(config.read_text() + "templates.other.user_id = 4321\n")
        daemon = RealDaemon(tmp_path / "d", "--config", str(config))
        await daemon.start()
        try:
            run = await anyio.to_thread.run_sync(
                lambda: ffd.connect(daemon.address).submit(tmp_path / "w.json").wait(60)
            )
            async with daemon.client() as client:
                pages = [await client.why(run.handle, *task) for task in ((), ("a",))]
        finally:
            await anyio.to_thread.run_sync(daemon.stop)
    assert pages[0].cause.attempt == 2
    for page in pages:
        assert page.cause.kind == "error" and "UID" not in page.cause.message
        (hint,) = [line for line in page.answer.details if "UID 4321" in line]
        assert hint.endswith(GUIDE)
