"""A real gang stores its shards once, under the digest that release 0.2.0 gives them, also across a daemon's crash."""

import os
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.staging import stored, submit

pytestmark = [pytest.mark.slow, pytest.mark.safety]

RELEASED_DIGEST = "145e771f53fcfc2f574995dbf3f94b76208fcc9044561b8e5856f619880223e8"
# Rank 0 ends only after the crash, while the others wait for its answer to their file lists.
SCRIPT = """mkdir out; seq $FFD_RANK 1500000 > out/shard-$FFD_RANK; echo c > out/config
    [ $FFD_RANK = 0 ] || exit 0
    until [ $(ls {blobs} | wc -l) -ge 3 ]; do sleep 0.1; done  # the snapshot and two lists
    cd {directory}; : > listed; cat go"""


@pytest.mark.anyio
async def test_shards_are_stored_once_across_a_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    daemon, blobs = RealDaemon(tmp_path / "state"), tmp_path / "state/blobs/projects/default/_sha256"
    task = {"gang": 3, "run": SCRIPT.format(directory=tmp_path, blobs=blobs), "artifacts": stored("out")}
    for name in ("listed", "go"):
        os.mkfifo(tmp_path / name)
    await daemon.start()
    try:
        run = await anyio.to_thread.run_sync(lambda: submit(daemon, {"g": task}, code="."))
        await anyio.Path(tmp_path / "listed").read_text()
        daemon.kill()
        await anyio.Path(tmp_path / "go").write_text("")
        await daemon.start()
        output, log = await anyio.to_thread.run_sync(
            lambda: (run.wait(120, check=True)["g"].outputs["out"], run["g"].logs())
        )
    finally:
        daemon.stop()
    assert output["uri"] == f"ffd://default/{RELEASED_DIGEST}" and "merge" not in log
    assert 0 < sum(path.stat().st_size for path in blobs.iterdir()) - output["size"] < 10_000
