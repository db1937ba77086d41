"""Python environments on a real Slurm whose compute nodes cannot reach the package index."""

import shutil
import sys

import pytest
from support.python_envs.tiny_wheels import wheel
from support.slurm.slurm_user import slurm_user, until

pytestmark = pytest.mark.full

PORT = 8000  # the cluster has its own network, so the port is free
TASK = {"python": {"requirements": ["tiny"]}, "run": "tiny", "resources": {"gpus": 1}}


def start(user):
    """Serve an index on the login node's loopback interface, and start the daemon."""
    wheel(user.home / "index" / "tiny", "tiny", "1.0")
    user.env["UV_DEFAULT_INDEX"] = f"http://127.0.0.1:{PORT}/"
    user.spawn("index", sys.executable, "-um", "http.server", "--bind", "127.0.0.1", "--directory", "index", PORT)
    until(lambda: "Serving" in (user.home / "index.log").read_text(), "the package index")
    user.start_daemon()


def test_the_error_names_the_setting():
    with slurm_user("") as user:
        start(user)
        user.submit({"name": "offline", "tasks": {"t": TASK | {"env": {"UV_HTTP_RETRIES": "0"}}}})
        first, *_ = until(lambda: user.events("offline", "attempt.ended"), "the failure")
        assert "slurm.build_on_login_node" in first["data"]["cause"]["message"]


def test_the_login_node_builds_an_environment_whenever_it_is_missing():
    with slurm_user('[slurm]\nbuild_on_login_node = true\nwork_dir = "~/work"\n') as user:
        start(user)
        for name in ("new", "cached", "deleted"):
            if name == "deleted":
                shutil.rmtree(*user.home.glob("work/*/envs"))
            user.submit({"name": name, "tasks": {"t": TASK}})
            assert user.wait(name) == "succeeded"
            assert (("python_env", 0) in user.causes(name)) == (name != "cached")
        assert user.cluster.run("squeue", "--noheader", "--format=%b").stdout.count("N/A") == 0
