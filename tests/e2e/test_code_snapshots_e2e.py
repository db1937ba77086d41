"""Send code to a real daemon over TCP, from the command line and the Python clients."""

import errno
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import anyio
import pytest
from click.testing import CliRunner, Result
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd

import ffd
from ffd.cli.main import main
from ffd.client import Client
from ffd.errors import Refusal
from ffd.plugins.auth.tokens import add_token
from ffd.protocol.shapes import Submission
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.snapshots.archive import pack
from ffd.testing.ports import free_ports

pytestmark = pytest.mark.slow

WORKFLOW = """\
name: NAME
code: .
params: {scale: {type: int}}
defaults: {cache: true}
tasks:
  prepare: {run: 'sh prepare.sh', outputs: {n: int}, cache: {files: [prepare.sh]}}
  features: {run: 'sh features.sh', needs: [prepare], outputs: {n: int}}
  train: {run: 'sh train.sh ${{ tasks.features.outputs.n }} ${{ params.scale }}', outputs: {n: int}}
"""
FILES = {
    "prepare.sh": "echo n=1 >> $FFD_OUTPUT",
    "features.sh": "echo n=2 >> $FFD_OUTPUT",
    "train.sh": "echo n=$(($1 * $2)) >> $FFD_OUTPUT",
}


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """Yield the TCP address of a daemon, and a token for the projects `a` and `b`."""
    directory = tmp_path_factory.mktemp("code")
    token = add_token(directory / "tokens.toml", "researcher", ["a", "b"], False)
    (directory / "ffd.toml").write_text(f'daemon.tokens_file = "{directory}/tokens.toml"\nlimits.code_bytes = "64Ki"')
    address = f"grpc://127.0.0.1:{free_ports(1)[0]}"
    process = RealDaemon(directory / "state", "--config", str(directory / "ffd.toml"), "--listen", address)
    anyio.run(process.start)
    try:
        yield address, token
    finally:
        process.stop()


@pytest.fixture(autouse=True)
def project(daemon: tuple[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name, value in zip(("FFD_ADDRESS", "FFD_TOKEN", "FFD_PROJECT"), (*daemon, "a"), strict=True):
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)
    project = tmp_path / "project"
    project.mkdir()
    for name, content in {**FILES, "w.yaml": WORKFLOW.replace("NAME", "w")}.items():
        (project / name).write_text(content)
    return project


def cli(*arguments: str, code: int = 0) -> Result:
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == code, result.output
    return result


def tasks(ref: str = "w") -> dict[str, tuple[int | None, bool]]:
    """Return each task's output, and whether it came from the cache."""
    pages = json.loads(cli("describe", ref, "-o", "json").stdout)["tasks"]
    return {page["name"]: (page["outputs"].get("n"), bool(page["reused_count"])) for page in pages}


@pytest.mark.safety
def test_cache_and_retry_follow_the_snapshot(project: Path) -> None:
    run = ("run", "project/w.yaml", "-p", "scale=10")
    assert "3 files" in cli(*run).stderr
    assert "already uploaded" in cli(*run).stderr
    assert tasks() == {"prepare": (1, True), "features": (2, True), "train": (20, True)}

    (project / "train.sh").write_text("exit 1")
    cli(*run, code=1)
    assert tasks() == {"prepare": (1, True), "features": (2, False), "train": (None, False)}
    (project / "train.sh").write_text(FILES["train.sh"])
    (project / "features.sh").write_text("echo n=3 >> $FFD_OUTPUT")
    cli("retry", "w")
    cli("wait", "w", code=1)
    refused = cli("retry", "w", "--with", "project/w.yaml", code=7)
    assert "would keep results of features that older code made" in refused.stderr
    cli("retry", "w", "--with", "project/w.yaml", "--yes")
    cli("wait", "w")
    assert tasks()["train"] == (20, False)
    attempts = json.loads(cli("describe", "w/train[0]", "-o", "json").stdout)["item"]["attempts"]
    first, second, third = (attempt["code"] for attempt in attempts)
    assert first == second != third and third in cli("describe", "w").stdout

    cli(*run)
    assert tasks() == {"prepare": (1, True), "features": (3, False), "train": (30, False)}


def test_queued_tasks_and_code_get_do_not_need_the_project(project: Path, tmp_path: Path) -> None:
    (project / "w.yaml").write_text(
        "code: .\ntasks: {t: {approve: ['user:researcher'], foreach: [1, 2], run: sh features.sh, outputs: {n: int}}}"
    )
    original = {path.name: path.read_bytes() for path in project.iterdir()}
    handle = cli("submit", "project/w.yaml").stdout.strip()
    shutil.rmtree(project)
    cli("approve", f"{handle}/t")
    assert ffd.run(handle).wait(check=True)["t"].outputs == {"n": [2, 2]}
    with mock.patch("ffd.cli.running.restored_files.write_new", side_effect=OSError(errno.ENOSPC, "No space left")):
        assert "cannot write restored: the disk is full" in cli("code", "get", handle, "restored", code=7).stderr
    assert "the workflow file is restored/w.yaml" in cli("code", "get", handle, "restored").stderr
    assert {path.name: path.read_bytes() for path in (tmp_path / "restored").iterdir()} == original
    assert "already uploaded" in cli("submit", "restored/w.yaml").stderr
    assert "is not empty" in cli("code", "get", handle, "restored", code=7).stderr


@pytest.mark.full
def test_any_workflow_can_send_a_directory(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    document = {"name": "plain", "tasks": {"t": {"run": "sh prepare.sh", "outputs": {"n": "int"}}}}
    assert ffd.connect(code=project).submit(document).wait(check=True)["t"].outputs == {"n": 1}
    assert ffd.submit(project / "w.yaml", scale=4).wait(check=True)["train"].outputs == {"n": 8}
    assert "add `code: .`" not in capsys.readouterr().err
    assert ffd.submit(document).wait().state == "failed"
    assert "add `code: .`" in capsys.readouterr().err

    Path("plain.json").write_text(json.dumps(document))
    assert "warning" not in cli("run", "plain.json", "--code", "project").stderr
    assert "warning: task t runs prepare.sh" in cli("run", "plain.json", code=1).stderr
    cli("retry", "plain", "--with", "plain.json", "--code", "project")
    cli("wait", "plain")
    assert "keeps its code snapshot" in cli("retry", "plain/t", "--with", "plain.json", "--dry-run").stdout


def test_the_python_client_names_ignored_files_once(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    subprocess.run(["git", "init", "-q", str(project)], check=True)
    (project / ".gitignore").write_text("*.csv")
    (project / "data.csv").touch()
    for _ in range(2):
        ffd.connect(code=project).submit({"name": "ignoring", "tasks": {"t": {"run": "true"}}}).wait(check=True)
    assert capsys.readouterr().err.count("ignore rules: data.csv") == 1


def test_bad_snapshots_are_refused(daemon: tuple[str, str], project: Path) -> None:
    blobs, source = BlobClient(*daemon, "a"), b"tasks: {t: {run: a, cache: {files: [train.sh]}}}"
    good = blobs.put(pack(str(project), FILES))
    (project / "small").mkdir()
    shutil.copy(project / "train.sh", project / "small")
    (project / "data.bin").write_bytes(bytes(100_000))

    async def scenario() -> None:
        async with await Client.connect(daemon[0], token=daemon[1], project="a") as client:
            await client.submit_one(Submission(source=source, code=good, dry_run=True))
            handle = (await client.submit(source, code=str(project / "small"))).handle
            assert (await client.get(handle)).code
            await anyio.to_thread.run_sync(ffd.run(handle).wait)  # Its task must not outlive the daemon.
            for fields, message in (
                ({"code": good, "project": "b"}, "project b does not have the code snapshot"),
                ({"code": "0" * 64}, "does not have the code snapshot"),
                ({"code": "pending"}, "must be a SHA-256 digest"),
                ({"code": good, "code_commit": "main"}, "must be the full ID"),
                ({"code": blobs.put(b"no archive")}, "not a zip archive"),
                ({"code": blobs.put(pack(str(project), []))}, "needs train.sh, which is not in the code snapshot"),
                ({"code": blobs.put(pack(str(project), ["data.bin"]))}, "more than limits.code_bytes"),
                ({"source": b"code: .\n" + source}, "has no code snapshot"),
            ):
                with pytest.raises(Refusal, match=message):
                    await client.submit_one(Submission(**{"source": source, **fields}))

    anyio.run(scenario)
    assert "largest parts are data.bin" in cli("submit", "project/w.yaml", "-p", "scale=1", code=7).stderr


@pytest.mark.full
def test_without_a_daemon(project: Path, tmp_path: Path) -> None:
    env = {name: value for name, value in os.environ.items() if not name.startswith("FFD_")}

    def command(*arguments: str) -> subprocess.CompletedProcess[str]:
        state = {"FFD_STATE": str(tmp_path / "s"), "XDG_CONFIG_HOME": str(tmp_path)}
        return run_ffd(*arguments, env=env | state)

    (project / "train.sh").write_text("touch litter; exit 1")
    assert command("run", "project/w.yaml", "-p", "scale=1").returncode == 1
    assert not list(tmp_path.glob("litter")) + list(project.glob("litter"))
    (project / "train.sh").write_text(FILES["train.sh"])
    preview = command("retry", "w", "--with", "project/w.yaml", "--dry-run")
    assert "keeps results or checkpoints of features" in preview.stdout, preview.stderr


@pytest.mark.full
def test_from_init_to_the_restored_lock_file(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (project / "requirements.txt").write_text("# no packages, so that no index is needed\n")
    (project / "train.py").write_text("import sys; print(sys.prefix != sys.base_prefix)")
    monkeypatch.chdir(project)
    cli("init")
    cli("run", "workflow.yaml")
    assert cli("logs", "project/main").stdout.endswith("True\n")
    assert "code: ." in cli("describe", "project", "--document").stdout
    assert "the lock file of python_env is ../again/.ffd/locks/" in cli("code", "get", "project", "../again").stderr
    assert (project / "../again/.ffd/locks/python_env.txt").is_file()
