"""Live with a real daemon for 400 days: a model goes only if someone asked, and a period keeps the daemon bounded."""

import json
import math
import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import anyio
import pytest
from support.e2e import shifted_daemon
from support.e2e.harness import RealDaemon
from support.e2e.history_site import token_entry
from support.e2e.releases import install, unpack_release
from support.forked_cli import run_ffd
from support.waiting import eventually

from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.slow, pytest.mark.safety]

OLD_RELEASE = "0.4.0"  # It deletes runs after 30 and 90 days
STEP_DAYS = 10
TRAINING_EVERY_DAYS = 90
RESTART_DAYS = (20, 380)  # the first restart is the upgrade
COLLECTION_DAYS = 3 * STEP_DAYS  # each step has one collection, and the third deletes an unused blob


class Installation(NamedTuple):
    """How a daemon is set up, and for how many days it must keep the runs that have no `ttl`."""

    is_shared: bool = False
    is_upgraded: bool = False
    retention: str = ""
    success_days: float = math.inf
    failure_days: float = math.inf


INSTALLATIONS = {
    "personal": Installation(),
    "shared": Installation(is_shared=True),
    "periods": Installation(retention='success_ms = "45d"\nfailure_ms = "10d"', success_days=45, failure_days=10),
    "upgraded-personal": Installation(is_upgraded=True),
    "upgraded-shared": Installation(is_shared=True, is_upgraded=True),
}


class Model(NamedTuple):
    number: int
    has_failed: bool
    expiry_day: float

    @property
    def weights(self):
        return f"weights of model {self.number}\n"


class ShiftedDaemon(RealDaemon):
    is_old = False

    def spawn(self):
        env = dict(os.environ)
        if self.is_old:
            env["PYTHONPATH"] = os.path.abspath("site")
        command = [sys.executable, "-P", shifted_daemon.__file__, "daemon", "run", "--state", str(self.state)]
        self.process = subprocess.Popen(
            [*command, "--listen", self.address, *self.args], stderr=subprocess.PIPE, env=env
        )


class Lab:
    """A user who trains models, and who knows on which day each of them may go."""

    def __init__(self, daemon, installation):
        self.daemon = daemon
        self.installation = installation
        self.day = 0
        self.models = []

    def ffd(self, *words, code=0):
        env = {**os.environ, "FFD_ADDRESS": self.daemon.address}
        if self.daemon.is_old:  # An old daemon needs the client of its own release.
            env["PYTHONPATH"] = os.path.abspath("site")
            command = [sys.executable, "-P", "-m", "ffd.cli.main", *words]
            result = subprocess.run(command, env=env, capture_output=True, text=True)
        else:
            result = run_ffd(*words, env=env)
        assert result.returncode == code, result.stderr
        return result.stdout

    def train(self, *, fails=False, ttl_days=0):
        days = self.installation.failure_days if fails else self.installation.success_days
        model = Model(len(self.models) + 1, fails, self.day + (ttl_days or days))
        task = {
            "run": f"cat weights | tee out/model.pt $FFD_RUN_DIR/model.pt model.pt; exit {int(fails)}",
            "checkpoint": {"path": "out"},
            "artifacts": {"model": {"path": "model.pt", "store": True}},
            "retry": 0,
        }
        document = {"name": "llm", "code": ".", "tasks": {"train": task}}
        if ttl_days:
            document["ttl"] = "never" if ttl_days == math.inf else f"{ttl_days}d"
        Path("project/weights").write_text(model.weights)
        Path("project/llm.json").write_text(json.dumps(document))
        self.ffd("run", "project/llm.json", code=int(fails))
        self.models.append(model)

    def keep(self, number):
        self.ffd("set", f"llm.{number}", "ttl=never")
        self.models[number - 1] = self.models[number - 1]._replace(expiry_day=math.inf)

    def remove(self, number):
        self.ffd("rm", f"llm.{number}", "--yes")
        self.models[number - 1] = self.models[number - 1]._replace(expiry_day=self.day)

    def wait_until(self, day):
        self.day = day
        os.symlink(str(day), "next-day")
        os.replace("next-day", "day")
        eventually(lambda: Path(f"swept-{day}").exists() and Path(f"collected-{day}").exists())

    def check_files(self):
        blobs = {
            path.read_bytes() for path in self.daemon.state.glob("blobs/projects/*/_sha256/**/*") if path.is_file()
        }
        for model in self.models:
            directory = self.daemon.state / f"runs/{model.number}"
            if self.day < model.expiry_day:
                assert (directory / "train.0.checkpoint/model.pt").read_text() == model.weights
                assert (directory / "run/model.pt").read_text() == model.weights
                assert model.has_failed or model.weights.encode() in blobs
            else:
                assert not directory.exists(), (self.day, model)
        # A run has at most a code snapshot and a model.
        assert len(blobs) <= 2 * sum(self.day < model.expiry_day + COLLECTION_DAYS for model in self.models)

    def check_commands(self):
        kept = {f"llm.{model.number}": model for model in self.models if self.day < model.expiry_day}
        assert set(self.ffd("ls", "-o", "name").split()) == set(kept)
        for handle, model in kept.items():
            assert model.weights in self.ffd("logs", handle)
            if not model.has_failed:
                self.ffd("artifact", "get", f"{handle}/train", "model", handle)
                assert Path(handle).read_text() == model.weights


def write_settings(installation, store):
    """Return the daemon's options. A personal daemon with SQLite has no settings file."""
    lines = []
    if installation.is_shared:
        Path("tokens.toml").touch(0o600)
        Path("tokens.toml").write_text(token_entry("lab"))
        lines.append(f'tokens_file = "{Path.cwd()}/tokens.toml"')
    if store == "postgres":
        lines += ['store = "postgres"', "[postgres]", f'dsn = "{new_database("year")}"']
        lines += ["[local]", "allow_shared_store = true"]
    if installation.retention:
        lines += ["[retention]", installation.retention]
    if not lines:
        return ()
    Path("ffd.toml").write_text("\n".join(["[daemon]", *lines]))
    return ("--config", "ffd.toml")


@pytest.fixture
def lab(tmp_path, monkeypatch, name, store):
    monkeypatch.chdir(tmp_path)
    Path("project").mkdir()
    os.symlink("0", "day")
    installation = INSTALLATIONS[name]
    daemon = ShiftedDaemon(tmp_path / "s", *write_settings(installation, store))
    if installation.is_upgraded:
        install(unpack_release(OLD_RELEASE, tmp_path / "old"))
        daemon.is_old = True
    anyio.run(daemon.start)
    yield Lab(daemon, installation)
    if daemon.process.poll() is None:
        daemon.stop()


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "store"),
    [
        ("personal", "sqlite"),
        ("periods", "sqlite"),
        ("upgraded-personal", "sqlite"),
        pytest.param("shared", "postgres", marks=pytest.mark.postgres),
        pytest.param("upgraded-shared", "postgres", marks=pytest.mark.postgres),
        pytest.param("shared", "sqlite", marks=pytest.mark.full),
        pytest.param("upgraded-shared", "sqlite", marks=pytest.mark.full),
        pytest.param("personal", "postgres", marks=[pytest.mark.postgres, pytest.mark.full]),
        pytest.param("periods", "postgres", marks=[pytest.mark.postgres, pytest.mark.full]),
        pytest.param("upgraded-personal", "postgres", marks=[pytest.mark.postgres, pytest.mark.full]),
    ],
)
def test_400_days(lab):
    assert ("ffd 0.4.0" in lab.ffd("daemon", "status")) == lab.installation.is_upgraded
    for _ in range(3):
        lab.train()
    lab.train(fails=True)
    lab.train(ttl_days=100)
    assert ("Files:" in lab.ffd("describe", "llm.1")) != lab.installation.is_upgraded

    for day in range(STEP_DAYS, 401, STEP_DAYS):
        lab.wait_until(day)
        lab.check_files()
        if day in RESTART_DAYS:
            assert lab.daemon.stop() == 0
            lab.daemon.is_old = False
            anyio.run(lab.daemon.start)
        if day == RESTART_DAYS[0]:
            lab.keep(1)
            lab.remove(2)
            lab.train(ttl_days=math.inf)
        if day % TRAINING_EVERY_DAYS == 0:
            lab.train(fails=len(lab.models) % 3 == 0)

    lab.check_commands()
    lab.ffd("fsck", "--state", str(lab.daemon.state), *lab.daemon.args)
