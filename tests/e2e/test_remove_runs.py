"""Delete and keep real runs: with the commands, and in random order on a daemon that is killed along the way."""

import asyncio
import json
import os
import random
import tempfile
from contextlib import suppress
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.kubernetes.daemon_runs import config_of
from support.kubernetes.fake_claims import FakeClaims
from support.kubernetes.kubernetes_world import fake_world
from support.waiting import eventually_async

from ffd.cli.running.control import wait_for_state
from ffd.display.terminal import now_ms
from ffd.errors import FfdError, Refusal
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.safety, pytest.mark.slow]

POSTGRES = '[daemon]\nstore = "postgres"\n[postgres]\ndsn = "{dsn}"\n[local]\nallow_shared_store = true\n'
CLAIMS = 'checkpoint_claim = "data"\nrun_claim = "data"\nclean_claims = true\n'
WORKFLOW = """
name: llm
params: {data: a, code: 0}
tasks:
  prepare:
    run: echo ${{ params.data }} > "$FFD_CHECKPOINT_DIR/data"
    checkpoint: true
    artifacts: {data: {path: $FFD_CHECKPOINT_DIR/data}}
    cache: true
  train:
    needs: [prepare]
    run: |
      echo weights > "$FFD_RUN_DIR/model"
      ln -sfn "$PWD/dataset" "$FFD_RUN_DIR/dataset"
      exit ${{ params.code }}
"""


@pytest.fixture
def home():
    """Provide the user's directory, and check that the test changes nothing in it."""
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory:
        home = Path(directory, "home")
        (home / "dataset").mkdir(parents=True)
        files = {home / "dataset/rows": "x" * (5 << 20), home / "llm.yaml": WORKFLOW + "ttl: 30d\n"}
        for path, text in files.items():
            path.write_text(text)
        yield home
        assert {path: path.read_text() for path in home.rglob("*") if path.is_file()} == files


@pytest.mark.full
def test_the_commands_work_without_a_daemon(home):
    runs = home.parent / "state/runs"

    def ffd(command, code=0):
        env = {**os.environ, "FFD_STATE": str(runs.parent)}
        result = run_ffd(*command.split(), env=env, cwd=home, merges_stderr=True)
        assert result.returncode == code, result.stdout
        return result.stdout

    for command in ("run llm.yaml", "describe llm.1", "artifact ls llm.1"):
        assert "ffd set llm.1 ttl=never" in ffd(command)
    assert "`90d`" in ffd("set llm.1 ttl=90", 2)
    assert "6m means minutes; for months, write ttl=180d" in ffd("set llm.1 ttl=6m")
    assert "llm.1 is kept until you delete it" in ffd("set llm.1 ttl=never")
    assert not json.loads(ffd("get llm.1 -o json")).get("expires_at_ms")
    ffd("run llm.yaml")

    assert "full name" in ffd("rm llm.1 llm --yes", 2)
    assert "--yes" in ffd("set llm.1 ttl=1ms", 2)
    listed = ffd("rm llm.1", 2)
    assert "MiB" not in listed, "the target of a link must not count"
    for text in (f"deletes {runs}/1", f"keeps everything in {home}", "ffd cache drop llm", "deletion of llm.2"):
        assert text in listed
    assert ffd("ls -o name").split() == ["llm.2", "llm.1"]

    assert f"{runs}/1 stays until the deletion of llm.2" in ffd("rm llm.1 --yes")
    assert "llm.1 was deleted" in ffd("describe llm.1", 6)
    assert "llm.2 deleted" in ffd("set llm.2 ttl=1ms --yes")
    assert not list(runs.glob("[0-9]*"))
    assert "llm.3 succeeded" in ffd("run llm.yaml")
    audit = ffd("audit")
    assert "ttl=never" in audit and audit.count("remove") == 2

    ffd("daemon start")
    try:
        assert "ffd set llm.3 ttl=never" in ffd("wait llm.3")
    finally:
        ffd("daemon stop")


class History:
    """Random operations on one installation, and what must hold after each."""

    def __init__(self, home, seed, options):
        self.home = home
        self.random = random.Random(seed)
        self.daemon = RealDaemon(home.parent / "state", *options)
        self.files = {}  # the paths and contents that each existing run needs, by its ID
        self.may_go = set()  # the runs that someone asked to delete
        self.hit_count = 0

    def pick(self):
        return self.random.choice(list(self.files))

    async def submit(self, client):
        params = {"data": self.random.choice("aab"), "code": self.random.choice([0, 1])}
        ref = str((await client.submit(WORKFLOW.encode(), params=params, base_dir=str(self.home))).workflow)
        await wait_for_state(client, await client.get(ref), "ended")
        data = Path((await client.tasks(ref))[0].outputs["data"]["uri"].removeprefix("file://"))
        directory = self.daemon.state / "runs" / ref
        self.files[ref] = {data: params["data"], directory / "run/model": "weights"}
        self.hit_count += not data.is_relative_to(directory)

    async def retry(self, client):
        ref = self.pick()
        with suppress(Refusal):  # it succeeded, or has just expired
            await client.retry(ref)
            await wait_for_state(client, await client.get(ref), "ended")

    async def keep(self, client, ref=""):
        ref = ref or self.pick()
        with suppress(Refusal):
            await client.set_ttl(ref, self.random.choice(["never", "1d"]))
            self.may_go.discard(ref)

    async def shorten(self, client):
        """Let a run expire in a moment, so that the sweep of a later `rm` takes it along."""
        ref = self.pick()
        with suppress(Refusal):
            age_ms = now_ms() - (await client.get(ref)).ended_at_ms
            await client.set_ttl(ref, f"{age_ms + 100}ms")
            self.may_go.add(ref)

    async def remove(self, client, ref=""):
        ref = ref or self.pick()
        self.may_go.add(ref)
        with suppress(Refusal):
            assert (await client.remove(ref)).outcome == "deleted"

    async def race(self, client):
        """Keep a run while it is being removed, and let a new run look for its cached result."""
        ref = self.pick()
        await asyncio.gather(self.remove(client, ref), self.keep(client, ref), self.submit(client))
        self.may_go.add(ref)

    async def crash(self, client):
        removing = asyncio.create_task(self.remove(client))
        await anyio.sleep(self.random.uniform(0, 0.02))
        self.daemon.kill()
        removing.cancel()
        with suppress(asyncio.CancelledError, FfdError):
            await removing
        await self.daemon.start()

    async def check(self, client):
        found = {}
        for files in self.files.values():  # first, because a sweep deletes a run before its files
            for path in files:
                with suppress(FileNotFoundError):
                    found[path] = path.read_text().strip()
        existing = {str(page.id) for page in await client.list()}
        for ref in self.files.keys() - existing:
            assert ref in self.may_go
            del self.files[ref]
        for files in self.files.values():
            assert files.items() <= found.items()

    async def run(self):
        steps = [self.submit, self.retry, self.keep, self.shorten, self.remove, self.race] * 4 + [self.crash] * 2
        self.random.shuffle(steps)
        await self.daemon.start()
        for step in [*steps, self.submit]:
            async with self.daemon.client() as client:
                while len(self.files) < 3:
                    await self.submit(client)
                await step(client)
                await self.check(client)
        verdict = run_ffd("fsck", "--state", self.daemon.state, *self.daemon.args, merges_stderr=True)
        assert verdict.returncode == 0, verdict.stdout
        async with self.daemon.client() as client:
            for ref in self.files:
                await self.remove(client, ref)
            assert await client.list() == []
        await self.check_the_end()

    async def check_the_end(self):
        left = [f"{path}: {list(path.rglob('*'))}" for path in self.daemon.state.glob("runs/[0-9]*")]
        assert not left, "\n".join(left)
        assert self.hit_count


class ClaimHistory(History):
    """The same on Kubernetes with `clean_claims`. The user's files are on the claim too, also in runs' directories."""

    def __init__(self, home, seed, options, claims):
        super().__init__(home, seed, options)
        self.claims = claims
        self.others = set()

    async def submit(self, client):
        task = {"command": ["train"], "checkpoint": True, "env": {"CODE": self.random.choice("01")}}
        ref = str((await client.submit(json.dumps({"tasks": {"train": task}}).encode())).workflow)
        await wait_for_state(client, await client.get(ref), "ended")
        directory = self.claims.root / "data" / ref
        self.files[ref] = dict.fromkeys((directory / "run/model", directory / "train.0.checkpoint/model"), "weights")
        other = self.random.choice([f"data/{ref}/notes", f"data/{ref}0/run/model", f"data/model-{ref}"])
        (self.claims.root / other).parent.mkdir(parents=True, exist_ok=True)
        (self.claims.root / other).touch()
        self.others.add(other)

    async def remove(self, client, ref=""):
        await super().remove(client, ref)
        if self.random.random() < 0.3:  # Let the cleanup run between the other steps.
            await anyio.sleep(2)

    async def check_the_end(self):
        await eventually_async(lambda: asyncio.to_thread(self.claims.files), self.others.__eq__)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 5))])
@pytest.mark.parametrize("store", ["sqlite", pytest.param("postgres", marks=[pytest.mark.postgres, pytest.mark.full])])
def test_no_file_of_an_existing_run_is_lost(home, store, seed):
    options = ()
    if store == "postgres":
        settings = home.parent / "ffd.toml"
        settings.write_text(POSTGRES.format(dsn=new_database("remove")))
        options = ("--config", str(settings))
    history = History(home, seed, options)
    try:
        anyio.run(history.run)
    finally:
        history.daemon.stop()


@pytest.mark.full
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 5))])
def test_on_claims_only_the_files_of_deleted_runs_go(home, tmp_path, seed):
    async def scenario():
        async with fake_world(tmp_path) as world:
            config = Path(config_of(world))
            config.write_text(config.read_text() + CLAIMS)
            history = ClaimHistory(home, seed, ("--config", str(config)), FakeClaims(world, tmp_path / "claims"))
            try:
                await history.run()
            finally:
                await asyncio.to_thread(history.daemon.stop)

    anyio.run(scenario)
