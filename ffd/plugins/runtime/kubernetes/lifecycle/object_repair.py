"""Create the objects that existing pods need again if someone deletes them. ffd has no permission to watch them.

Object                                 Is checked while
the shared Service                     a gang uses it
the SDK's ConfigMap                    a pod is pending on its node
a gang's own host list and Service     one of its pods is pending on its node
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.client.api import Refused
from ffd.plugins.runtime.kubernetes.lifecycle.pod_creator import PodCreator
from ffd.plugins.runtime.kubernetes.replica import Replica

CHECK_S = 30.0

_log = logging.getLogger(__name__)


async def repair_objects(creator: PodCreator, replicas: Callable[[], Iterable[Replica]]) -> None:
    """Check the objects every `CHECK_S` seconds. `replicas` returns the replicas that have not ended."""
    services = creator.services
    while True:
        await asyncio.sleep(CHECK_S)
        for namespace in services.shared_namespaces():
            await _ignore_errors(services.provide_shared(namespace, check_now=True))
        pending = {each.key[0]: each.pod.metadata.namespace for each in replicas() if _is_pending_on_node(each)}
        for namespace in set(pending.values()):
            await _ignore_errors(creator.restore_sdk(namespace))
        for attempt in pending:
            await _ignore_errors(creator.restore_host_map(attempt))
            await _ignore_errors(creator.restore_service(attempt))


def _is_pending_on_node(replica: Replica) -> bool:
    return replica.outcome.stage == "waiting" and bool(replica.pod.spec.node_name)


async def _ignore_errors(check: Awaitable[object]) -> None:
    """Wait for a check. A failure need not mean that the object is missing: a full quota also refuses a dry run."""
    try:
        await check
    except (PluginError, Refused, Unavailable) as error:
        _log.debug("cannot check an object that pods need: %s", error)
