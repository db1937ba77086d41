"""An artifact that does not fit in the blob store takes no space, is not lost, and is reported to everyone."""

import re
import shlex
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.api.blob_api import serving
from support.api.single_request import exchange
from support.waiting import eventually

import ffd
from ffd.cli.main import main
from ffd.daemon import blob_space
from ffd.plugins.blobs import directory

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety]

MIB = 1 << 20
SPACE_BYTES = 30 * MIB
FILES = {"path": ".", "store_on_failure": True, "optional_checkpoint": True}
NO_WAIT = {"FFD_SDK_DEADLINE_S": "1"}


@pytest.fixture
def daemon(request, tmp_path, monkeypatch):
    """Run a daemon whose disk, or with the parameter "quota" each project, has `SPACE_BYTES` for blobs."""
    has_quota = getattr(request, "param", "") == "quota"
    real_usage = shutil.disk_usage

    def usage(path):
        if has_quota or Path(path).name != "blobs":
            return real_usage(path)
        return real_usage(path)._replace(free=seen.space_bytes - stored_bytes(seen))

    monkeypatch.setattr(shutil, "disk_usage", usage)
    monkeypatch.setattr(directory, "RESERVED_BYTES", 0)
    monkeypatch.setattr(blob_space, "POLL_MS", 50)
    (tmp_path / "project").mkdir()
    (tmp_path / "project/train.py").touch()
    monkeypatch.chdir(tmp_path)
    with serving(tmp_path, {"project_bytes": SPACE_BYTES * has_quota}) as seen:
        seen.space_bytes = SPACE_BYTES
        yield seen


def stored_bytes(daemon):
    return sum(path.stat().st_size for path in daemon.state.glob("blobs/projects/*/_sha256/*"))


def write(path, mib):
    return f"head -c {mib * MIB} /dev/urandom > {path}"


def submit(daemon, script, files=FILES, **fields):
    task = {"run": script, "checkpoint": {"path": "out"}, "artifacts": {"files": files}, "resources": {"cpus": 0.1}}
    return ffd.connect(daemon.address).submit({"name": "job", "code": "project", "tasks": {"main": task | fields}})


def cli(daemon, line):
    result = CliRunner().invoke(main, ["--address", daemon.address, *shlex.split(line)], env={"COLUMNS": "400"})
    assert result.exit_code == 0, result.output
    return result.output


def follow_advice(daemon, text):
    cli(daemon, re.search(r"ffd (?:--address \S+ )?(cp .*? (DEST|rescued))", text)[1])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("daemon", "gang"), [("disk", 2), ("quota", 1)], indirect=["daemon"])
def test_a_checkpoint_that_does_not_fit_is_left_out(daemon, gang):
    script = f"echo r > result-$FFD_RANK; [ $FFD_RANK = 0 ] || exit 0; {write('out/model', 35)}; ln -s out/model best"
    run = submit(daemon, script, gang=gang).wait(60)
    assert run.state == "succeeded" and stored_bytes(daemon) < MIB, run.logs()
    follow_advice(daemon, cli(daemon, "artifact get job/main files"))
    assert Path("DEST/model").stat().st_size == 35 * MIB
    assert len(list(Path("files").glob("result-*"))) == gang and not Path("files/out").exists()
    assert "Degraded" not in cli(daemon, "daemon status")


def test_trials_that_end_together_store_the_checkpoints_that_fit(daemon):
    run = submit(daemon, write("out/model", 18), foreach=[1, 2, 3]).wait(60)
    assert run.state == "succeeded", run.logs()
    assert sorted(value["size"] for value in run["main"].outputs["files"]) == [0, 0, 18 * MIB]
    assert stored_bytes(daemon) < 19 * MIB


def test_only_the_last_failed_attempt_stores_its_checkpoint(daemon):
    submit(daemon, "echo w > out/model; exit 1", retry={"max": 1, "backoff": "1ms"}).wait(60)
    for attempt in (1, 2):
        cli(daemon, f"artifact get job/main#{attempt} files copy-{attempt}")
    assert [str(path) for path in Path().glob("copy-*/out/model")] == ["copy-2/out/model"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("daemon", "script", "fields"),
    [
        ("disk", write("shard-$FFD_RANK", 18), {"gang": 2}),
        ("quota", write("model", 35), {}),
        ("quota", write("out/model", 35), {"files": {"path": ".", "store": True}}),
    ],
    indirect=["daemon"],
)
def test_required_files_that_do_not_fit_fail_the_run_and_take_no_space(daemon, script, fields):
    run = submit(daemon, script, env=NO_WAIT, retry=2, **fields).wait(60)
    assert run.state == "failed" and stored_bytes(daemon) < MIB
    assert "files remains at" in cli(daemon, "why job").partition("Details:")[0]
    assert submit(daemon, write("model", 25)).wait(60).state == "succeeded"


def test_a_full_disk_is_explained_while_the_task_waits_and_does_not_delay_a_cancel(daemon):
    run = submit(daemon, write("model", 35))
    eventually(lambda: "cannot store its files" in cli(daemon, "why job"))
    for text, copy in ((cli(daemon, "why job"), "rescued"), (run.logs(), "DEST")):
        follow_advice(daemon, text)
        assert Path(copy, "model").stat().st_size == 35 * MIB
    assert "blob store full" in cli(daemon, "daemon status") and "\nffd_degraded 1" in daemon.engine.metrics()
    assert exchange(daemon.address, "GET", "/readyz", None, "").status == 200
    run.cancel()
    assert run.wait(60).state == "cancelled" and stored_bytes(daemon) < MIB
    daemon.space_bytes *= 2
    eventually(lambda: "\nffd_degraded 0" in daemon.engine.metrics())


@pytest.mark.full
def test_the_upload_continues_when_space_is_freed(daemon):
    run = submit(daemon, write("shard-$FFD_RANK", 18), gang=2)
    eventually(lambda: "--rank N" in cli(daemon, "why job"))
    daemon.space_bytes *= 2
    assert run.wait(60)["main"].outputs["files"]["size"] == 36 * MIB


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("gang", [1, 2])
def test_chunks_that_the_project_has_need_no_space(daemon, gang):
    for _ in range(2):
        run = submit(daemon, "seq 3000000 > model", {"path": ".", "store": True}, env=NO_WAIT, gang=gang).wait(60)
        assert run.state == "succeeded", run.logs()
