"""The runtime conformance suite and the example project on a real Slurm, as an ordinary user."""

import json
import shutil
import sys

import pytest
from support.servers.package_index import PROJECT, wheels
from support.servers.slurm import ADDRESSES, CHECKOUT, LOGIN, slurm_cluster
from support.slurm.slurm_user import slurm_user, until

from ffd.testing.conformance.runtime import CHECKS


def run_conformance_suite(*arguments):
    with slurm_cluster() as cluster:
        script, env = CHECKOUT / "tests/support/slurm/slurm_world.py", {"PYTHONPATH": CHECKOUT / "tests"}
        return json.loads(cluster.run(sys.executable, script, *arguments, env=env, timeout_s=800).stdout)


@pytest.fixture(scope="module")
def failures():
    return run_conformance_suite()


@pytest.mark.full
def test_conformance_of_sbatch_tasks():
    results = run_conformance_suite("sbatch")
    assert set(results.values()) == {""}, "".join(results.values())


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("name", [check.__name__ for check in CHECKS])
def test_conformance(failures, name):
    assert not failures[name], failures[name]


ALLREDUCE = """
from ctypes import CDLL, RTLD_GLOBAL, byref, c_int
from ctypes.util import find_library

mpi, rank, total = CDLL(find_library("mpi"), RTLD_GLOBAL), c_int(), c_int()
world, integer, add = (byref(c_int.in_dll(mpi, f"ompi_mpi_{name}")) for name in ("comm_world", "int", "op_sum"))
mpi.MPI_Init(None, None)
mpi.MPI_Comm_rank(world, byref(rank))
mpi.MPI_Allreduce(byref(rank), byref(total), 1, integer, add, world)
mpi.MPI_Finalize()
assert total.value == 0 + 1 + 2 + 3, total
"""


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("mpirun.openmpi"), reason="Open MPI is not installed")
def test_mpi_replicas_can_share_a_host():
    gang = {"replicas": 2, "launcher": "mpi"}
    with slurm_user("") as user:
        task = {"command": [sys.executable, "-c", ALLREDUCE], "gang": gang, "resources": {"gpus": 2}}
        user.start_daemon()
        user.submit({"name": "mpi", "tasks": {"t": task | {"foreach": [*range(6)], "max_parallel": 1}}})
        assert user.wait("mpi") == "succeeded"
        assert user.causes("mpi") == {("t", item): [""] for item in range(6)}


@pytest.mark.safety
@pytest.mark.full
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
