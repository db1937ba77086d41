"""The task wrapper on the local runtime, with a real daemon: code, inputs, stored artifacts, gangs and signals."""

import hashlib
import os
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.staging import WAIT_S, causes, daemon, stored, submit, submit_directory, succeed

from ffd.errors import Refusal
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.blob_store.transfer import download, parse_uri

__all__ = ["daemon", "submit_directory"]  # fixtures

SDK_READER = """
import ffd
def main():
    first, second = ffd.get_input("one.out")
    return {"got": open(second).read() + first["path"]}
"""


def blob_file(daemon: RealDaemon, content: bytes) -> Path:
    return daemon.state / "blobs/projects/default/_sha256" / hashlib.sha256(content).hexdigest()


@pytest.mark.safety
def test_stored_files_and_directories_reach_a_private_directory(daemon: RealDaemon) -> None:
    tasks = {
        "one": {
            "foreach": ["a", "b"],
            "run": "printf ${{ item }} >$FFD_ARTIFACT_out",
            "artifacts": stored("${{ item }}"),
        },
        "tree": {
            "run": "mkdir -p d/e; echo deep >d/e/f; touch p",
            "artifacts": {**stored("d"), "plain": {"path": "p"}},
        },
        "read": {
            "inputs": {"in/all": "${{ tasks.one.artifacts.out.uri }}", "dir": "${{ tasks.tree.artifacts.out.uri }}"},
            "run": 'echo "got=$(cat in/all/0 in/all/1 dir/e/f) $(ls | xargs)" >$FFD_OUTPUT; touch new',
            "outputs": {"got": "string"},
        },
        "sdk": {"needs": ["one"], "call": "m:main", "files": {"m.py": SDK_READER}, "outputs": {"got": "string"}},
    }
    done = succeed(daemon, tasks)
    digest = hashlib.sha256(b"a").hexdigest()
    assert done["one"][0].outputs == {"out": {"uri": f"ffd://default/{digest}", "size": 1, "sha256": digest}}
    assert done["read"].outputs == {"got": "abdeep dir in"}
    assert done["sdk"].outputs["got"].startswith("b/") and Path(done["sdk"].outputs["got"][1:]).read_text() == "a"
    (private,) = daemon.state.glob("runs/*/read.*.work")
    assert os.listdir(private) == ["new"]


@pytest.mark.safety
def test_code_is_a_private_copy_and_only_new_files_remain(daemon: RealDaemon, tmp_path: Path) -> None:
    files = {
        "src/pkg/m.py": "def f(): return {'got': open('conf').read()}",
        "conf": "old",
        "sub/tool": "#!/bin/sh\necho $KEY",
    }
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    Path("sub/tool").chmod(0o755)
    tasks = {
        "call": {"call": "pkg.m:f", "files": {"conf": "new"}, "outputs": {"got": "string"}},
        "tool": {"command": ["./tool"], "workdir": "sub", "secrets": {"KEY": "wandb"}},
        "edit": {"run": "echo more >>conf; touch sub/made"},
        "plain": {"run": "touch sub/made", "artifacts": {"all": {"path": "sub"}}},
        "reader": {"run": 'test -x "${{ tasks.plain.artifacts.all.uri }}/tool"'},
    }
    done = succeed(daemon, tasks, code=".")
    assert done["call"].outputs == {"got": "new"} and done["tool"].logs().strip() == "***"
    assert Path("conf").read_text() == "old"
    (private,) = daemon.state.glob("runs/*/edit.*.work")
    assert sorted(str(path.relative_to(private)) for path in private.rglob("*")) == ["conf", "sub", "sub/made"]


@pytest.mark.safety
def test_a_gang_stores_the_files_of_all_ranks(daemon: RealDaemon, tmp_path: Path) -> None:
    script = "mkdir d; echo $FFD_RANK >d/$FFD_RANK; echo $FFD_RANK >d/both"
    done = succeed(daemon, {"g": {"gang": 3, "run": script, "artifacts": stored("d")}}, code=".")
    download(BlobClient(daemon.address, "", "default"), parse_uri(done["g"].outputs["out"]["uri"])[1], "got")
    found = {path.name: path.read_text().strip() for path in Path("got").iterdir()}
    assert found == {"0": "0", "1": "1", "2": "2", "both": "0", "both.rank1": "1", "both.rank2": "2"}
    assert "rank 2 has a different" in done["g"].logs()

    async def warning() -> str:
        async with daemon.client() as client:
            return (await client.tasks(done.handle))[0].warning

    assert "different files for both in artifact out, and only the lowest rank's has that name" in anyio.run(warning)


def test_failures_keep_their_status_or_say_what_went_wrong(daemon: RealDaemon) -> None:
    tasks = {
        "code": {"run": "touch x; exit 7", "artifacts": stored("x")},
        "signal": {"run": "kill -USR2 $$", "artifacts": stored("y")},
        "missing": {"run": "true", "artifacts": stored("z")},
        "program": {"command": ["no-such-program"], "artifacts": stored("w")},
        "gone": {"run": "true", "inputs": {"x": "ffd://default/${{ '" + "0" * 64 + "' }}"}},
        "foreign": {"run": "true", "inputs": {"x": "ffd://other/${{ '" + "0" * 64 + "' }}"}},
    }
    found = causes(daemon, submit(daemon, tasks, fail_fast=False).wait(WAIT_S))
    expected = {
        "code": ("error", "exit code 7"),
        "signal": ("error", "killed by SIGUSR2"),
        "missing": ("output", "artifact out: no regular file or directory exists at"),
        "program": ("error", "the command no-such-program was not found on the task's PATH"),
        "gone": ("input", "cannot fetch the input x from ffd://default/000"),
        "foreign": ("input", "inputs: x: the artifact belongs to the project other"),
    }
    assert {name: (kind, text[: len(expected[name][1])]) for name, (kind, text) in found.items()} == expected


@pytest.mark.safety
def test_the_cache_and_a_retry_notice_a_lost_blob(daemon: RealDaemon) -> None:
    tasks = {"t": {"run": "echo >>runs; mkdir -p d; printf chunk >d/f", "artifacts": stored("d"), "cache": True}}
    first = succeed(daemon, tasks)
    assert succeed(daemon, tasks)["t"].outputs == first["t"].outputs and Path("runs").read_text() == "\n"
    blob_file(daemon, b"chunk").unlink()  # The manifest still exists.
    succeed(daemon, tasks)
    assert Path("runs").read_text() == "\n\n"

    tasks = {
        "make": {"run": "printf fragile >f", "artifacts": stored("f")},
        "lose": {"needs": ["make"], "run": f"[ -e lost ] || rm {blob_file(daemon, b'fragile')}; touch lost"},
        "read": {"needs": ["lose"], "run": "grep fragile f", "inputs": {"f": "${{ tasks.make.artifacts.out.uri }}"}},
    }
    run = submit(daemon, tasks).wait(WAIT_S)
    assert causes(daemon, run)["read"][0] == "input"
    run.retry()
    run.wait(WAIT_S, check=True)


@pytest.mark.safety
def test_a_param_passes_an_artifact_within_its_project_only(daemon: RealDaemon) -> None:
    uri = succeed(daemon, {"t": {"run": "echo model >m", "artifacts": stored("m")}})["t"].outputs["out"]["uri"]
    tasks = {"t": {"run": "grep model m", "inputs": {"m": "${{ params.model }}"}}}
    succeed(daemon, tasks, params={"model": uri})
    for project, value, code in (
        ("other", uri, "forbidden"),
        ("other", uri.replace("default", "other"), "not_found"),
        ("default", f"ffd://default/{'0' * 64}", "not_found"),
    ):
        with pytest.raises(Refusal, match="parameter model names") as raised:
            submit(daemon, tasks, params={"model": value}, project=project)
        assert raised.value.code == code


def test_a_stopped_program_gets_its_grace_period_and_stores_nothing(daemon: RealDaemon) -> None:
    os.mkfifo("started")
    script = "trap 'echo saved >m; exit 0' TERM; echo >started; sleep 600 & wait"
    run = submit(daemon, {"t": {"run": script, "artifacts": stored("m"), "checkpoint": True}})
    Path("started").read_text()
    run.cancel()
    assert run.wait(WAIT_S).state == "cancelled" and Path("m").read_text() == "saved\n"
    assert not blob_file(daemon, b"saved\n").exists()


@pytest.mark.safety
@pytest.mark.slow
def test_an_upload_waits_for_the_next_daemon_without_a_rerun(daemon: RealDaemon) -> None:
    os.mkfifo("started")
    os.mkfifo("go")
    os.mkfifo("ended")
    script = "echo >started; cat go; echo once >>m; echo >ended"
    run = submit(daemon, {"t": {"run": script, "artifacts": stored("m")}})
    Path("started").read_text()
    daemon.kill()
    Path("go").write_text("")
    Path("ended").read_text()
    anyio.run(daemon.start)
    assert run.wait(WAIT_S, check=True)["t"].outputs["out"]["sha256"] == hashlib.sha256(b"once\n").hexdigest()


@pytest.mark.full
def test_why_names_the_phase_of_the_set_up(daemon: RealDaemon) -> None:
    uri = succeed(daemon, {"t": {"run": "printf slow >m", "artifacts": stored("m")}})["t"].outputs["out"]["uri"]
    blob = blob_file(daemon, b"slow")
    blob.unlink()
    blob.symlink_to(blob)  # The blob store now fails, so the wrapper retries.
    run = submit(daemon, {"t": {"run": "grep slow m", "inputs": {"m": f"${{{{ '{uri}' }}}}"}}})
    while "cannot start yet: fetching input 1 of 1: m" not in run.why():
        with pytest.raises(TimeoutError):
            run.wait(0.05)
    Path("repaired").write_text("slow")
    Path("repaired").replace(blob)
    run.wait(WAIT_S, check=True)


@pytest.mark.full
def test_get_input_says_how_to_restore_a_lost_stored_artifact(daemon: RealDaemon) -> None:
    tasks = {
        "one": {"foreach": ["a", "b"], "run": "printf lost >$FFD_ARTIFACT_out", "artifacts": stored("${{ item }}")},
        "delete": {"needs": ["one"], "command": ["rm", str(blob_file(daemon, b"lost"))]},
        "read": {"needs": ["one", "delete"], "call": "reader:main", "files": {"reader.py": SDK_READER}},
    }
    run = submit(daemon, tasks)
    assert run.wait(WAIT_S).state == "failed"
    assert "`ffd retry RUN/TASK`" in str(run["read"].logs())
