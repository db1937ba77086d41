"""The variables that a gang's replicas get in place of the task's own.

The runtimes and the Ray launcher set them, and the compiler warns about an `env` entry with one of their names.
"""

from __future__ import annotations

from collections.abc import Sequence

RAY_SETTINGS = {"RAY_USAGE_STATS_ENABLED": "0"}
RAY_VARIABLES = ("RAY_ADDRESS", "RAY_TMPDIR", *RAY_SETTINGS)  # The Ray launcher discards the task's values of these.


def rendezvous_env(
    hosts: Sequence[str], *, port: int | str, node_rank: int, gpu_count: int, launcher: str
) -> dict[str, str]:
    """Return the variables for distributed training on `hosts`, for the replica at the index `node_rank`.

    Those that torchrun needs are also set with the prefix `PET_`. `RANK` identifies a single process, so it is set only
    if the replica has one process and no launcher. Otherwise the launcher sets it.
    """
    per_node = gpu_count or 1
    common = {
        "MASTER_ADDR": hosts[0],
        "MASTER_PORT": str(port),
        "NNODES": str(len(hosts)),
        "NODE_RANK": str(node_rank),
        "NPROC_PER_NODE": str(per_node),
    }
    env = {**common, **{f"PET_{name}": value for name, value in common.items()}}
    env |= {"WORLD_SIZE": str(len(hosts) * per_node), "FFD_HOSTS": ",".join(hosts)}
    if launcher == "none" and per_node == 1:
        env |= {"RANK": common["NODE_RANK"], "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1"}
    return env
