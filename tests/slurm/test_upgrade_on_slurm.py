"""Running tasks and queued jobs survive an in-place upgrade of ffd on a real Slurm."""

import os
import shutil
import subprocess
import sys
from contextlib import chdir
from functools import partial
from pathlib import Path

import pytest
from support.e2e.installations import METHODS, VENV, Installation
from support.e2e.releases import NEWEST, ROOT, for_live_upgrades, install, unpack_release
from support.e2e.stored_work import StoredWork
from support.e2e.upgrade_scenario import Scenario
from support.servers.slurm import SYSTEM_PATH, UID
from support.slurm.slurm_faults import SMALL, settings
from support.slurm.slurm_user import User, slurm_user, until

from ffd import __version__
from ffd.plugins.runtime.slurm import layout

OTHER_VERSION = "0.12.99"


def install_for(user: User, source: Path) -> None:
    with chdir(user.home):
        install(source)
    site = user.home / "site"
    (site / "bin").mkdir()
    (site / "bin/ffd").write_text(f'#!/bin/sh\nexec {sys.executable} -m ffd "$@"\n')
    (site / "bin/ffd").chmod(0o755)
    subprocess.run(["chown", "-R", str(UID), site], check=True)  # so that Python can cache the bytecode
    user.env |= {"PYTHONPATH": site, "PATH": f"{site}/bin:{Path(sys.executable).parent}:{SYSTEM_PATH}"}


def block_a_placed_task(user: User) -> None:
    """Submit the workflow `placed`, which has a node but cannot start until the gate opens, because of its `files`."""
    task = {"run": "cat config; until [ -e gate ]; do sleep 0.2; done", "resources": SMALL}
    spare = {"run": "echo spare", "resources": SMALL}  # leaves room on the node, so that both workflows share it
    user.submit({"name": "holder", "tasks": {"a": {**task, "files": {"config": "first\n"}}, "spare": spare}})
    until(lambda: "first" in user.ffd("logs", "holder") and user.causes("holder"), "the first user of the file")
    task |= {"files": {"config": "second\n"}, "secrets": {"TOKEN": "hub/token"}}
    user.submit({"name": "placed", "tasks": {"a": task}})
    until(lambda: "config" in user.ffd("why", "placed"), "the conflict")


def queue_a_job(user: User) -> None:
    """Submit the workflow `queued`, whose job waits for the GPUs of the job `other`."""
    user.cluster.run("sbatch", "--job-name=other", "--nodes=4", "--gres=gpu:8", "--mem=100M", "--wrap=sleep 900")
    until(lambda: user.cluster.run("squeue", "-h", "--name=other", "--states=RUNNING").stdout, "the other job")
    user.submit({"name": "queued", "tasks": {"a": {"call": "os:getpid", "resources": {**SMALL, "gpus": 1}}}})
    until(lambda: user.jobs("--states=PENDING"), "a queued job")


def start_the_queued_job(user: User) -> None:
    """Free the GPUs once the daemon has copied itself. An earlier job would run the old version."""
    [store_dir] = user.home.glob(".local/share/ffd/slurm/*")
    guard = store_dir / layout.GUARD
    until(lambda: guard.exists() and f"/{__version__}-" in guard.read_text(), "the new copy")
    user.cluster.run("scancel", "--name=other")


def with_other_paths(directory: Path) -> Path:
    """Write this version's sources to `directory` as `OTHER_VERSION`, whose worker and its scripts have other paths."""
    shutil.copytree(ROOT / "ffd", directory / "ffd", ignore=shutil.ignore_patterns("*.pyc.*"))
    shutil.copy(ROOT / "pyproject.toml", directory)
    plugins = directory / "ffd/plugins"
    runtimes = Path(layout.__file__).parents[1].name
    (plugins / runtimes).rename(plugins / "earlier_runtime")
    changes = {
        f"ffd.plugins.{runtimes}": "ffd.plugins.earlier_runtime",
        f"plugins/{runtimes}": "plugins/earlier_runtime",
        f'__version__ = "{__version__}"': f'__version__ = "{OTHER_VERSION}"',
    }
    for path in (directory / "pyproject.toml", *directory.rglob("*.py")):
        for before, after in changes.items():
            if before in (text := path.read_text()):
                path.write_text(text.replace(before, after))
    return directory


@pytest.mark.safety
@pytest.mark.server
@for_live_upgrades()
def test_running_tasks_finish_and_a_queued_job_runs(tmp_path: Path, version: str) -> None:
    upgrade_under_jobs(unpack_release(version, tmp_path / "old"), version)


@pytest.mark.full
@pytest.mark.safety
@pytest.mark.server
def test_jobs_do_not_depend_on_the_paths_of_the_installation(tmp_path: Path) -> None:
    upgrade_under_jobs(with_other_paths(tmp_path / "old"), OTHER_VERSION)


@pytest.mark.full
@pytest.mark.safety
@pytest.mark.server
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("method", METHODS)
def test_a_real_installation_is_upgraded_as_the_manual_says(method: str) -> None:
    with slurm_user('[daemon]\nruntime = "slurm"\n' + settings("main")) as user:
        installation = Installation(user.home, method)
        user.cluster.run("mkdir", "-p", ".local/share")  # for the user's own files; root makes the installation
        installation.install_release(NEWEST)
        user.env["PATH"] = installation.path
        user.start_daemon()
        scenario = Scenario("upgrade", partial(user.cluster.command, "ffd", env=user.env), user.home)
        work = StoredWork(scenario, user.home / "stored")
        scenario.start(NEWEST, resources=SMALL)
        work.store(resources=SMALL)
        queue_a_job(user)
        [queued_token] = user.jobs("--states=PENDING")
        user.kill_daemon()  # a daemon that stops cancels the jobs that have been queued only briefly

        installation.upgrade()
        user.env["PATH"] = installation.path
        user.start_daemon()
        start_the_queued_job(user)
        assert user.wait("queued") == "succeeded"
        assert user.causes("queued") == {("a", 0): [""]}
        assert queued_token in user.ffd("events", "queued")  # A node's name ends with its job's token.
        scenario.check_copy()
        scenario.check_exec_and_stack()
        scenario.finish(keeps_old_sdk=method == VENV)
        work.check()
        user.wait_until_nothing_is_left()


def upgrade_under_jobs(old: Path, version: str) -> None:
    """Replace the sources `old` with this version, under a running job and a queued one."""
    with slurm_user('[daemon]\nruntime = "slurm"\n' + settings("main")) as user:
        install_for(user, old)
        user.start_daemon()
        scenario = Scenario("upgrade", partial(user.cluster.command, "ffd", env=user.env), user.home)
        scenario.start(version, resources=SMALL)
        block_a_placed_task(user)
        queue_a_job(user)
        user.kill_daemon()  # a daemon that stops cancels the jobs that have been queued only briefly
        jobs_count = user.jobs_count()

        install_for(user, ROOT)
        user.start_daemon()
        start_the_queued_job(user)
        assert user.wait("queued") == "succeeded"
        assert user.jobs_count() == jobs_count
        scenario.check_copy()
        scenario.check_exec_and_stack()
        scenario.finish()
        assert user.wait("placed") == "succeeded"
        assert "ffd was upgraded" in user.events("placed", "attempt.ended")[0]["data"]["cause"]["message"]
        backup = scenario.ffd("backup", "create", str(user.home / "backup"))
        assert f"work directory {user.home}/.local/share/ffd/slurm" in backup
        user.wait_until_nothing_is_left()
        [copies] = user.home.glob(f".local/share/ffd/slurm/*/{layout.COPIES}")
        until(lambda: len(os.listdir(copies)) == 1, "the removal of the earlier copy")
        assert os.listdir(copies)[0].startswith(f"{__version__}-")
