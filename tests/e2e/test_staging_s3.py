"""Inputs from S3 and artifacts with `to`, on a real object storage server."""

import hashlib
from pathlib import Path

import anyio
import obstore
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.index_settings import package_index
from support.servers.s3 import BUCKET, KEY, REGION, SECRET, minio_server

import ffd

pytestmark = pytest.mark.server
TREE = "${{ tasks.write.artifacts.tree.uri }}"
CHECK_SHARED = """
test "$(cat tree/x part/z x file literal)" = 343121
test "$(find * -type l | xargs)" = "file part tree x"
stat -Lc %y file part/z tree/x x
"""
CHECK = """
test "$(cat one empty all/a all/sub/b again/x again/y/z single)" = 1123412
cd again; sum=$(find -L . -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum)
test "${sum%% *}" = ${{ tasks.write.artifacts.tree.sha256 }}
"""


@pytest.mark.safety
def test_tasks_copy_from_and_to_s3_with_their_own_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    keys = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
    (tmp_path / "secrets/s3").mkdir(parents=True, mode=0o700)
    for name, value in keys.items():
        (tmp_path / "secrets/s3" / name).write_text(value)
        (tmp_path / "secrets/s3" / name).chmod(0o600)
        monkeypatch.setenv(name, value)  # The daemon has the right keys too, but tasks must not get them.
    settings = f'[local]\nsecrets_dir = "{tmp_path}/secrets"\n[python]\nindex_url = "{package_index(tmp_path / "i")}"\n'
    (tmp_path / "ffd.toml").write_text(settings + 'env = {UV_PYTHON_DOWNLOADS = "never"}\n')
    daemon, root, secrets = (
        RealDaemon(tmp_path / "state", "--config", "ffd.toml"),
        f"s3://{BUCKET}",
        dict.fromkeys(keys, "s3"),
    )
    wrong_keys = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": "wrong-key"}
    tasks = {
        "write": {
            "run": "mkdir -p d/y; printf 3 >d/x; printf 4 >d/y/z; printf 12 >f",
            "secrets": secrets,
            "artifacts": {"tree": {"path": "d", "to": f"{root}/out/tree"}, "file": {"path": "f", "to": f"{root}/out/"}},
        },
        "read": {
            "run": CHECK,
            "secrets": secrets,
            "inputs": {
                "one": f"{root}/data/a",
                "empty": f"{root}/empty",
                "all": f"{root}/data",
                "again": "${{ tasks.write.artifacts.tree.uri }}",
                "single": "${{ tasks.write.artifacts.file.uri }}",
            },
        },
        "absent": {"run": "true", "secrets": secrets, "inputs": {"x": f"{root}/nothing"}},
        "denied": {"run": "true", "env": wrong_keys, "inputs": {"x": f"{root}/data/a"}},
        "keyless": {"run": "touch ran", "artifacts": {"x": {"path": "ran", "to": f"{root}/x"}}},
    }
    uris = {"tree": TREE, "part": f"{TREE}y", "x": f"{TREE}x", "file": "${{ tasks.write.artifacts.file.uri }}"}
    shared = {path: {"uri": uri, "read_only": True} for path, uri in {**uris, "literal": f"{root}/data/a"}.items()}
    tasks["miss"] = {"run": CHECK_SHARED, "secrets": secrets, "inputs": shared}
    tasks["hit"] = {**tasks["miss"], "needs": ["miss"]}
    for path in ("tree", "file"):
        tasks[f"denied_{path}"] = {"run": "true", "needs": ["miss"], "env": wrong_keys, "inputs": {"x": shared[path]}}
    with minio_server(tmp_path) as s3:
        for key, content in {"data/a": b"1", "data/sub/b": b"2", "database": b"other", "empty": b""}.items():
            obstore.put(s3.client(), key, content)
        monkeypatch.setenv("AWS_ENDPOINT_URL", s3.endpoint)
        anyio.run(daemon.start)
        for name in keys:
            monkeypatch.delenv(name)  # Tasks do inherit the submitter's variables.
        try:
            defaults = {"env": {"AWS_ENDPOINT_URL": s3.endpoint, "AWS_REGION": REGION}}
            run = (
                ffd.connect(daemon.address).submit({"tasks": tasks, "defaults": defaults, "fail_fast": False}).wait(300)
            )
            states, logs = {row["task"]: row["state"] for row in run.tasks}, {name: run[name].logs() for name in tasks}
            outputs = run["write"].outputs
        finally:
            daemon.stop()
    assert [name for name, state in states.items() if state == "succeeded"] == ["write", "read", "miss", "hit"], logs
    assert logs["hit"].splitlines()[-4:] == logs["miss"].splitlines()[-4:]
    assert "copying the input literal instead of sharing it, because a bucket URI has a checksum only" in logs["hit"]
    assert "403" in logs["denied_tree"] and "403" in logs["denied_file"]
    assert outputs["file"] == {"uri": f"{root}/out/f", "size": 2, "sha256": hashlib.sha256(b"12").hexdigest()}
    assert (outputs["tree"]["uri"], outputs["tree"]["size"]) == (f"{root}/out/tree/", 2)
    assert f"cannot fetch the input x from {root}/nothing: there is no such object" in logs["absent"]
    assert "403" in logs["denied"] and "Traceback" not in logs["denied"]
    assert "the task has no S3 keys" in logs["keyless"] and not Path("ran").exists()
