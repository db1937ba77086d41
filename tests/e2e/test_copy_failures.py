"""An error in copying an artifact neither loses the result nor repeats the program, and S3 readers get the artifact."""

import json
import os
import re
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import anyio
import obstore
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.index_settings import package_index
from support.e2e.staging import WAIT_S, causes, stored, submit, succeed
from support.forked_cli import run_ffd
from support.scripts import PYTHON
from support.servers.s3 import BUCKET, KEY, REGION, SECRET, minio_server
from support.waiting import eventually

import ffd
from ffd.runner.artifacts import store
from ffd.runner.setup import Setup

pytestmark = [pytest.mark.slow, pytest.mark.safety]

RETRY = {"max": 2, "backoff": "1ms"}
ROOT = f"s3://{BUCKET}"
URI = "${{ tasks.make.artifacts.out.uri }}"
ODD_ENTRIES = """mkdir -p out/step-1; echo w > out/step-1/model; ln -s step-1 out/latest; ln -s . out/loop
    ln -s /nowhere/tracker.log out/debug.log; ln -s /usr out/system; mkfifo out/pipe"""


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    state = tmp_path_factory.mktemp("s")
    (state / "secrets/s3").mkdir(parents=True, mode=0o700)
    for name, value in {"bucket": "lab-models", "key": "hunter-22"}.items():
        (state / "secrets/s3" / name).write_text(value)
        (state / "secrets/s3" / name).chmod(0o600)
    (state / "ffd.toml").write_text(
        f'[local]\nsecrets_dir = "{state}/secrets"\n[blobs]\nproject_bytes = "2MiB"\n'
        f'[python]\nindex_url = "{package_index(state / "i")}"\nenv = {{UV_PYTHON_DOWNLOADS = "never"}}\n'
    )
    started = RealDaemon(state, "--pretend", "2x2:H100", "--config", str(state / "ffd.toml"))
    anyio.run(started.start)
    yield started
    started.stop()


@pytest.fixture(autouse=True)
def submit_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def reading(command: str, uri: str = URI, **fields: Any) -> dict[str, Any]:
    script = f'v=$({command}); echo v=$v >> "$FFD_OUTPUT"'
    return {"run": script, "inputs": {"in": uri}, "outputs": {"v": "string"}, **fields}


def warning_of(daemon: RealDaemon, run: ffd.Run, task: str) -> str:
    async def read() -> str:
        async with daemon.client() as client:
            return next(page.warning for page in await client.tasks(run.handle) if page.name == task)

    return anyio.run(read)


@pytest.mark.parametrize("replicas", [1, 2])
def test_entries_that_cannot_be_stored_are_left_out_with_a_warning(daemon: RealDaemon, replicas: int) -> None:
    make = {"run": ODD_ENTRIES, "gang": replicas, "artifacts": stored("out")}
    run = succeed(daemon, {"make": make, "read": reading("ls in; cat in/latest/model")}, code=".")
    assert run["read"].outputs == {"v": "latest loop step-1 w"}
    assert "artifact out was copied without 3 of its entries, such as debug.log" in warning_of(daemon, run, "make")


def test_failed_copy_keeps_every_artifact_and_does_not_repeat_the_program(daemon: RealDaemon, tmp_path: Path) -> None:
    script = f"echo >> {tmp_path}/runs; head -c 3000000 /dev/urandom > big; echo s > small"
    artifacts = {name: {"path": name, "store": True} for name in ("big", "small")}
    run = submit(daemon, {"make": {"run": script, "retry": RETRY, "artifacts": artifacts}}, code=".").wait(120)
    kind, message = causes(daemon, run)["make"]
    big, small = re.search(r"big remains at (\S+), small is at (ffd://\S+)", message).groups()
    assert (kind, Path("runs").read_text(), os.path.getsize(big)) == ("output", "\n", 3_000_000)
    assert succeed(daemon, {"read": reading("cat in", small)})["read"].outputs == {"v": "s"}


@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("is_stored", [True, False])
def test_a_wrong_path_leaves_the_other_artifacts_under_their_names(
    daemon: RealDaemon, tmp_path: Path, is_stored: bool, replicas: int
) -> None:
    artifacts = {"log": {"path": "typo", "store": is_stored}, "model": {"path": "out", "store": True}}
    make = {"run": "mkdir out; echo w > out/$FFD_RANK", "gang": replicas, "artifacts": artifacts}
    run = submit(daemon, {"make": make}, code=".").wait(120)
    kind, message = causes(daemon, run)["make"]
    assert kind == "output" and "artifact log: no regular file" in message
    env = {"HOME": str(tmp_path), "FFD_ADDRESS": daemon.address}
    done = run_ffd("artifact", "get", f"{run.handle}/make", "model", "got", env=env)
    assert done.returncode == 0, done.stderr
    assert sorted(os.listdir("got")) == [str(rank) for rank in range(replicas)]


SHARDS = """mkdir -p "out/a b/$FFD_RANK" logs; echo $FFD_RANK | tee "out/a b/$FFD_RANK/w" out/.$FFD_RANK
    echo 0 > out/config; ln -s config out/same; [ $FFD_RANK != 0 ] || echo new > out/updated
    ln -s config out/link-$FFD_RANK; [ $FFD_RANK != 0 ] || rm out/old; [ $FFD_RANK != 2 ] || echo last > logs/last"""


def test_an_artifact_in_private_directories_has_the_files_of_all_ranks(daemon: RealDaemon) -> None:
    Path("out").mkdir()
    Path("out/old").write_text("in the snapshot")
    Path("out/updated").write_text("in the snapshot")
    make = {"run": SHARDS, "gang": 3, "artifacts": {"out": {"path": "out"}, "last": {"path": "logs/last"}}}
    run = succeed(daemon, {"make": make}, code=".")
    out = Path(run["make"].outputs["out"]["uri"])
    files = {str(path.relative_to(out)): path.read_text().strip() for path in out.rglob("*") if path.is_file()}
    expected = {"config": "0", "same": "0", "updated": "new"}
    for rank in "012":
        expected |= {f"a b/{rank}/w": rank, f".{rank}": rank, f"link-{rank}": "0"}
    assert files == expected
    assert Path(run["make"].outputs["last"]["uri"]).read_text() == "last\n"
    assert not run.doubts and not list(out.parents[1].rglob("*.copies"))


@pytest.mark.parametrize(
    ("path", "script"),
    [
        ("out", "echo $FFD_RANK > out/model"),
        ("out/model", "echo $FFD_RANK > out/model"),
        ("out", "[ $FFD_RANK = 0 ] || { sleep 0.1; echo 1 > out/old; }"),
    ],
)
def test_a_rank_whose_file_differs_keeps_it_and_causes_a_doubt(daemon: RealDaemon, path: str, script: str) -> None:
    Path("out").mkdir()
    Path("out/old").write_text("in the snapshot")
    make = {"run": script, "gang": 2, "timeout": {"idle": "1m"}, "artifacts": {"out": {"path": path}}}
    (doubt,) = succeed(daemon, {"make": make}, code=".").doubts
    original = doubt.partition("that of rank 1 is ")[2].partition("; ")[0]
    assert Path(original).read_text() == "1\n"


def test_a_pod_moves_an_artifact_that_it_cannot_copy_to_a_volume(tmp_path: Path) -> None:
    (tmp_path / "pod/out").mkdir(parents=True)
    (tmp_path / "pod/out/model").write_text("w")
    env = {f"FFD_{name}": "0" for name in ("WORKFLOW", "TASK", "ITEM", "ATTEMPT", "RANK")}
    setup = Setup({"directory": "", "shared": ["/proc/no-volume", f"{tmp_path}/volume"]}, env, None)
    place = store._rescue(setup, store.Artifact("out", f"{tmp_path}/pod/out", "", {}))
    assert Path(place.removeprefix("out is at "), "model").read_text() == "w" and f"{tmp_path}/volume/" in place


# Stores `out` as the wrapper does in a pod without volumes, where the program that copies to S3 fails.
AS_IN_A_POD = """
import os
from ffd.runner.daemon_link import DaemonLink
from ffd.runner.setup import Setup, StagingError
from ffd.runner.artifacts.store import Artifact, store_artifacts

keys = {"AWS_ACCESS_KEY_ID": "k", "AWS_SECRET_ACCESS_KEY": "s", "AWS_ENDPOINT_URL": "http://127.0.0.1:1"}
setup = Setup({"directory": "", "shared": [], "ranks": 1, "idle_s": 0}, os.environ | keys, DaemonLink())
setup.s3_python = "false"
try:
    store_artifacts(setup, [Artifact("out", os.path.abspath("out"), "s3://models/out", {})])
except StagingError as error:
    with open(os.environ["FFD_OUTPUT"], "w") as output:
        print(f"FFD_FAILURE={error.cause} {error}", file=output)
    raise SystemExit(1)
"""


def test_a_pod_stores_an_artifact_that_it_cannot_copy_to_s3(daemon: RealDaemon, tmp_path: Path) -> None:
    script = f"echo >> {tmp_path}/runs; mkdir out; echo w > out/model; {PYTHON} pod.py"
    make = {"run": script, "files": {"pod.py": AS_IN_A_POD}, "retry": RETRY}
    kind, message = causes(daemon, submit(daemon, {"make": make}, code=".").wait(120))["make"]
    assert (kind, Path("runs").read_text()) == ("output", "\n"), message
    uri = re.search(r"the program had finished, and out is at (ffd://\S+)", message)[1]
    assert succeed(daemon, {"read": reading("cat in/model", uri)})["read"].outputs == {"v": "w"}


@pytest.mark.parametrize("form", ["run", "call"])
def test_only_a_secret_that_is_not_confidential_may_be_in_an_output(daemon: RealDaemon, form: str) -> None:
    program = "import os\ndef f(): return {'url': 's3://' + os.environ['BUCKET'], 'key': os.environ['KEY']}"
    actions = {
        "run": {"run": 'printf "url=s3://$BUCKET\\nkey=$KEY\\n" | tee "$FFD_OUTPUT"'},
        "call": {"call": "m:f", "files": {"m.py": program}},
    }
    secrets = {"BUCKET": {"name": "s3/bucket", "confidential": False}, "KEY": {"name": "s3/key"}}
    task = actions[form] | {"secrets": secrets, "outputs": {"url": "string", "key": "string"}}
    kind, message = causes(daemon, submit(daemon, {"t": task}).wait(WAIT_S))["t"]
    assert kind == "output" and "confidential: false" in message and "hunter" not in message

    run = succeed(daemon, {"t": task | {"accept_doubts": ["discarded_output"]}})
    assert run["t"].outputs == {"url": "s3://lab-models"} and "hunter" not in run["t"].logs()
    assert "confidential: false" in warning_of(daemon, run, "t")


# ----------------------------------------------------------------------------------------------------------------- S3


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    with minio_server(tmp_path_factory.mktemp("s3")) as server:
        env = {"AWS_ENDPOINT_URL": server.endpoint, "AWS_REGION": REGION, "AWS_ACCESS_KEY_ID": KEY}
        yield SimpleNamespace(client=server.client(), defaults={"env": env | {"AWS_SECRET_ACCESS_KEY": SECRET}})


def copying(script: str, to: str, **fields: Any) -> dict[str, Any]:
    return {"run": script, "artifacts": {"out": {"path": "out", "to": f"{ROOT}/{to}"}}, **fields}


@pytest.mark.server
def test_a_task_resumes_with_changed_objects_only_if_the_user_agrees(
    daemon: RealDaemon, s3: SimpleNamespace, tmp_path: Path
) -> None:
    def training(prefix: str, saves: bool = True, **fields: Any) -> dict[str, Any]:
        obstore.put(s3.client, f"{prefix}/part", b"old")
        script = f"""if [ "$FFD_ATTEMPT" = 1 ]; then
            {'touch "$FFD_CHECKPOINT_DIR/step"' if saves else "true"}
            touch {tmp_path}/$FFD_TASK.started; until [ -e {tmp_path}/go ]; do sleep 0.05; done; exit 1
        fi; cat in/part"""
        return reading(script, f"{ROOT}/{prefix}/", checkpoint=True, retry=RETRY, **fields)

    tasks = {
        "changed": training("growing"),
        "accepting": training("growing", accept_doubts=["changed_input"]),
        "unsaved": training("growing", saves=False),
        "same": training("fixed"),
    }
    run = submit(daemon, tasks, defaults=s3.defaults)
    eventually(lambda: len(list(tmp_path.glob("*.started"))) == len(tasks), timeout_s=WAIT_S)
    obstore.put(s3.client, "growing/part", b"new")
    (tmp_path / "go").touch()
    run.wait(WAIT_S)
    kind, message = causes(daemon, run)["changed"]
    assert kind == "input" and f"{ROOT}/growing/ has changed since the checkpoints were saved" in message
    assert f"`ffd retry {run.handle}`" in message and "accept_doubts: [changed_input]" in message
    assert [run[name].outputs["v"] for name in ("accepting", "unsaved", "same")] == ["new", "new", "old"]

    env = {"HOME": str(tmp_path), "FFD_ADDRESS": daemon.address}
    retried = run_ffd("retry", run.handle, "--wait", env=os.environ | env)
    assert retried.returncode == 0, retried.stderr
    assert run["changed"].outputs == {"v": "new"}

    def records_count() -> int:
        with closing(sqlite3.connect(f"file:{daemon.state}/ffd.db?mode=ro", uri=True)) as database:
            return database.execute("SELECT count(*) FROM meta WHERE name LIKE '~input-versions/%'").fetchone()[0]

    assert records_count() == 3
    assert run_ffd("rm", run.handle, "--yes", env=os.environ | env).returncode == 0
    eventually(lambda: records_count() == 0, timeout_s=WAIT_S)


@pytest.mark.server
def test_reader_gets_only_the_objects_of_its_own_workflow(daemon: RealDaemon, s3: SimpleNamespace) -> None:
    obstore.put(s3.client, "shards/README", b"older")
    for count in (4, 2, 0):
        script = f"mkdir -p out/d; for i in $(seq {count}); do echo {count} > out/d/part-$i; done"
        tasks = {"make": copying(script, "shards/"), "read": reading("find in -type f -exec cat {} +")}
        if count == 2:
            tasks["add"] = copying("echo added > out", "shards/d/z", needs=["make"])
            tasks["read"] = reading("cat in/d/*; ls in", needs=["add"])
            tasks["part"] = reading("cat in", f"{URI}d/part-2")
            tasks["parts"] = reading("cat in/part*", f"{URI}d")
        run = succeed(daemon, tasks, code=".", defaults=s3.defaults)
        assert run["read"].outputs["v"] == {4: "4 4 4 4", 2: "2 2 added d", 0: ""}[count]
        assert count != 2 or [run[name].outputs["v"] for name in ("part", "parts")] == ["2", "2 2"]
        assert "also has objects that this task did not write" in warning_of(daemon, run, "make")


@pytest.mark.ci_cases(1)
@pytest.mark.server
@pytest.mark.parametrize("change", ["file", "overwritten", "part", "deleted", "added"])
def test_reader_of_a_changed_artifact_fails(daemon: RealDaemon, s3: SimpleNamespace, change: str) -> None:
    for name in ("made", "go"):
        os.mkfifo(name)
    script = "echo a > out" if change == "file" else "mkdir -p out; echo a > out/a; echo b > out/b"
    tasks = {
        "make": copying(script, change),
        "gate": {"needs": ["make"], "run": "[ -e passed ] || { : > made; cat go; touch passed; }"},
        "read": reading("cat in/a 2>/dev/null || cat in", URI + "a" * (change == "part"), needs=["gate"]),
    }
    run = submit(daemon, tasks, defaults=s3.defaults)
    Path("made").read_text()
    if change == "deleted":
        obstore.delete(s3.client, "deleted/b")
    else:
        anyio.run(anyio.sleep, 1.1 * (change == "added"))  # S3's timestamps have whole seconds.
        obstore.put(s3.client, {"file": "file", "added": "added/c"}.get(change, f"{change}/a"), b"x\n")
    Path("go").write_text("")
    kind, message = causes(daemon, run.wait(120))["read"]
    assert kind == "input" and f"cannot fetch the input in from {ROOT}/{change}" in message
    run.retry()
    assert run.wait(120, check=True)["read"].outputs == {"v": "a"}


@pytest.mark.ci_cases(1)
@pytest.mark.server
@pytest.mark.parametrize(
    ("change", "action", "found"),
    [
        ("deleted", "delete(store, key + 'b')", "a"),
        ("overwritten", "put(store, key + 'b', b'x')", "a x"),
        ("added", "put(store, key + 'c', b'x')", "a b x"),
        ("file", "put(store, key, b'x')", "x"),
        ("read", "get(store, key + 'b')", "a b"),
        ("other-run", "put(store, key + 'b', b'x', attributes={'ffd-artifact': 'f 999 make'})", None),
    ],
)
def test_reader_gets_the_change_of_an_upstream_task_with_a_warning(
    daemon: RealDaemon, s3: SimpleNamespace, change: str, action: str, found: str | None
) -> None:
    program = f"""import obstore, sys, time
store, key = obstore.store.S3Store("{BUCKET}", client_options=dict(allow_http=True)), sys.argv[1].split("/", 3)[3]
time.sleep({1.1 * (found is None)})  # S3's timestamps have whole seconds.
obstore.{action}"""
    script = "echo a > out" if change == "file" else "mkdir -p out; echo a > out/a; echo b > out/b"
    tasks = {
        "make": copying(script, f"edited-{change}"),
        "slim": {"command": [sys.executable, "-c", program, URI]},
        "read": reading("cat in/* 2>/dev/null || cat in", needs=["slim"]),
    }
    run = submit(daemon, tasks, defaults=s3.defaults).wait(120)
    if found is None:
        assert "has changed since it was registered" in causes(daemon, run)["read"][1]
    else:
        assert run["read"].outputs == {"v": found}, causes(daemon, run)
        assert ("presumably by the upstream task slim" in warning_of(daemon, run, "read")) == (change != "read")


@pytest.mark.server
def test_links_are_followed_and_wrong_keys_fail_before_the_program(daemon: RealDaemon, s3: SimpleNamespace) -> None:
    tasks = {
        "make": copying(ODD_ENTRIES, "odd"),
        "read": reading("ls in; cat in/latest/model"),
        "wrong": copying(f"touch {Path.cwd()}/ran out", "wrong", env={"AWS_SECRET_ACCESS_KEY": "wrong-key"}),
        "early": {"run": f"touch {Path.cwd()}/early o", "artifacts": {"o": {"path": "o", "to": "s3://not-yet/o"}}},
    }
    run = submit(daemon, tasks, code=".", defaults=s3.defaults, fail_fast=False).wait(120)
    assert Path("early").exists()  # The program might create the bucket.
    assert run["read"].outputs == {"v": "latest step-1 w"}, json.dumps(causes(daemon, run))
    assert "without 3 of its entries" in warning_of(daemon, run, "make")
    assert "SignatureDoesNotMatch" in causes(daemon, run)["wrong"][1] and not Path("ran").exists()


def linking_script(home: Path) -> str:
    """Return a script that fills `out` with links to a cached file and to four private files."""
    modes = {".cache/hub/blob": 0o644, ".cache/token": 0o644, ".aws/config": 0o644, "key": 0o600, "..data/pw": 0o644}
    for name, mode in modes.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text("weights")
        (home / name).chmod(mode)
    links = " ".join(f"'{home}/{name}'" for name in modes)
    return f"mkdir out; ln -s {links} out; ln -s '{home}/.cache/hub/blob' out/rank-$FFD_RANK"


@pytest.mark.server
def test_a_bucket_gets_no_private_file_through_a_link(daemon: RealDaemon, s3: SimpleNamespace, tmp_path: Path) -> None:
    own_files = "umask 077; touch own out/.hidden; ln -s ../own out/own; ln -s .hidden out/inner"
    tasks = {"make": copying(f"{linking_script(tmp_path)}; {own_files}", "links/")}
    run = succeed(daemon, tasks, code=".", defaults=s3.defaults)
    keys = {each["path"] for batch in s3.client.list("links/") for each in batch}
    assert keys == {f"links/{name}" for name in ("blob", "rank-0", "own", ".hidden", "inner")}
    assert "without 4 of its entries" in warning_of(daemon, run, "make")


RETURNING_FLOW = """import subprocess, ffd
@ffd.task(gang={replicas})
def make() -> ffd.File:
    subprocess.run({script!r}, shell=True, check=True)
    return ffd.File("out")
@ffd.workflow
def main(): make.step()
"""


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_returned_directory_gets_no_private_file_through_a_link(
    daemon: RealDaemon, tmp_path: Path, replicas: int
) -> None:
    directories = f"ln -s '{tmp_path}/.aws' out/aws; ln -s '{tmp_path}/.cache/hub' out/hub"
    own_files = "umask 077; mkdir own; touch own/model out/.hidden; ln -s ../own out/own; ln -s .hidden out/inner"
    script = f"{linking_script(tmp_path)}; {directories}; {own_files}"
    Path("project").mkdir()
    Path("project/flow.py").write_text(RETURNING_FLOW.format(replicas=replicas, script=script))
    env = {"HOME": str(tmp_path), "FFD_ADDRESS": daemon.address}
    handle = run_ffd("submit", "flow.py", env=env, cwd=tmp_path / "project").stdout.strip()
    run = ffd.connect(daemon.address).run(handle).wait(WAIT_S, check=True)
    run_ffd("artifact", "get", handle, run["make"].outputs["result"]["uri"], "got", env=env)
    names = {str(path.relative_to("got")) for path in Path("got").rglob("*") if not path.is_dir()}
    assert names == {"blob", "hub/blob", "own/model", ".hidden", "inner", *(f"rank-{rank}" for rank in range(replicas))}
    assert "without 5 of its entries" in warning_of(daemon, run, "make")


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_link_to_a_cached_file_is_stored_as_that_file(daemon: RealDaemon, tmp_path: Path, replicas: int) -> None:
    make = {"run": linking_script(tmp_path), "gang": replicas, "artifacts": stored("out")}
    run = succeed(daemon, {"make": make, "read": reading("ls in; cat in/blob")}, code=".")
    assert run["read"].outputs["v"].split() == ["blob", *(f"rank-{rank}" for rank in range(replicas)), "weights"]
    assert "without 4 of its entries" in warning_of(daemon, run, "make")
    uri = run["make"].outputs["out"]["uri"]
    run_ffd("artifact", "get", run.handle, uri, "got", env={"HOME": str(tmp_path), "FFD_ADDRESS": daemon.address})
    assert Path("got/blob").read_text() == "weights"
