"""The runtime conformance suite and the example project on a real Slurm, as an ordinary user."""

from __future__ import annotations

import json
import shutil
import sys

import pytest
from servers.package_index import PROJECT, wheels
from servers.slurm import ADDRESSES, CHECKOUT, LOGIN, slurm_cluster
from slurm_user import slurm_user, until

from ffd.testing.conformance.runtime import CHECKS


@pytest.fixture(scope="module")
def failures():
    with slurm_cluster() as cluster:
        script, env = CHECKOUT / "tests/slurm/slurm_world.py", {"PYTHONPATH": CHECKOUT / "tests/conformance"}
        return json.loads(cluster.run(sys.executable, script, env=env, timeout_s=800).stdout)


@pytest.mark.parametrize("name", [check.__name__ for check in CHECKS])
def test_conformance(failures, name):
    assert not failures[name], failures[name]


def test_the_example_project_gives_the_same_model_as_on_the_local_runtime():
    packages, port = wheels(), 8000  # the cluster has its own network, so the port is free
    with slurm_user("") as user:
        user.env["UV_DEFAULT_INDEX"] = f"http://{ADDRESSES[LOGIN]}:{port}/"
        shutil.copytree(packages, user.home / "index")
        shutil.copytree(PROJECT, user.home / "project")
        serve = ("-um", "http.server", "--bind", ADDRESSES[LOGIN], "--directory", "index", port)
        user.spawn("index", sys.executable, *serve)
        until(lambda: "Serving" in (user.home / "index.log").read_text(), "the package index")
        for runtime in ("local", "slurm"):
            env = user.env | {"FFD_STATE": user.home / runtime}  # separate, so that nothing comes from the cache
            user.ffd("run", "project/workflow.yaml", "--runtime", runtime, env=env, timeout_s=600)
            assert "test accuracy: 0.9" in user.ffd("logs", "digits/evaluate", env=env)
            user.ffd("artifact", "get", "digits/pick", "model", f"{runtime}.npy", env=env)
            assert (user.jobs_count() > 0) == (runtime == "slurm")
        assert (user.home / "slurm.npy").read_bytes() == (user.home / "local.npy").read_bytes()
        user.wait_until_nothing_is_left()
