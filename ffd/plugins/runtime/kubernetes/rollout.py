"""Wait until a Deployment or StatefulSet has a ready pod, and none of an earlier revision.

    python3 -m ffd.plugins.runtime.kubernetes.rollout deployments NAME

The Helm chart runs this module as a Job, before the Job that applies the policy. Without `--wait`, Helm starts its
hooks while the old daemon still answers, and that daemon would judge the policy by its old version and settings.

The wait has its own Job for two reasons. The Job with the administrator's token needs no access to Kubernetes. And a
Job keeps running after Helm has timed out, so it could otherwise apply a failed release's policy after the rollback.
"""

import argparse
import asyncio
import sys
import time
from typing import Any

from ffd.errors import FfdError, Unavailable
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.kubeconfig import find_access
from ffd.plugins.runtime.kubernetes.pod_client import collection

POLL_S = 1.0
WAIT_S = 600.0  # for each pod; the chart's startup probe gives a daemon as long


def is_rolled_out(workload: dict[str, Any]) -> bool:
    """Return whether all of a workload's pods come from its current template, and at least one is ready."""
    status = workload.get("status", {})
    if status.get("observedGeneration", 0) < workload["metadata"]["generation"]:
        return False  # The counts still refer to the previous template.
    are_replaced = status.get("replicas", 0) == status.get("updatedReplicas", 0) == workload["spec"]["replicas"]
    return bool(are_replaced and status.get("readyReplicas"))


async def wait_for_rollout(api: Api, path: str) -> None:
    """Poll the workload at the API path until it is rolled out. Raise Unavailable if that takes too long."""
    started_s, pods_count = time.monotonic(), 1
    while True:
        try:
            workload = await api.call("GET", path, dict[str, Any])
        except Unavailable as error:
            problem = error.message
        else:
            if is_rolled_out(workload):
                return
            pods_count = max(1, workload["spec"]["replicas"])
            problem = "its pods have not all been replaced, or none is ready; see `kubectl describe pods`"
        if time.monotonic() - started_s > WAIT_S * pods_count:
            raise Unavailable(problem)
        await asyncio.sleep(POLL_S)


async def _run(arguments: argparse.Namespace) -> None:
    access = await find_access(arguments.kubeconfig, "")
    api = Api(access)
    try:
        await wait_for_rollout(api, f"{collection('/apis/apps/v1', access.namespace, arguments.kind)}/{arguments.name}")
    finally:
        await api.close()


def main() -> None:
    parser = argparse.ArgumentParser(description="Wait until a workload is rolled out.")
    parser.add_argument("--kubeconfig", default="", help="default: the pod's service account")
    parser.add_argument("kind", choices=["deployments", "statefulsets"])
    parser.add_argument("name")
    arguments = parser.parse_args()
    print(f"waiting for the rollout of {arguments.name}, before the policy is applied", flush=True)
    try:
        asyncio.run(_run(arguments))
    except (FfdError, Refused) as error:
        sys.exit(f"the policy was not applied, because {arguments.name} is not rolled out: {error.message}")


if __name__ == "__main__":
    main()
