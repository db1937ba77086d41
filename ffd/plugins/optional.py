"""Call the optional features of plugins, and supply the defaults for plugins that lack them.

`ports` declares each feature as a Protocol. Signatures are inspected only for `stop` and `checks`, which gained a
parameter that older plugins do not accept.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import lru_cache
from typing import Any, TypeGuard, TypeVar, cast

from ffd.core.effects import Stop
from ffd.core.model import AttemptId
from ffd.errors import Refusal
from ffd.plugins import ports
from ffd.plugins.ports import Capabilities, CopiedStore, Finding, LogStore, Runtime, Store, TellDemand

Feature = TypeVar("Feature")


def _supports(plugin: object, feature: Callable[..., Feature]) -> TypeGuard[Feature]:
    """Return whether a plugin, or its class, has the members that the Protocol `feature` defines.

    Since Python 3.12, `isinstance` would miss the members that a wrapper plugin forwards through `__getattr__`."""
    return all(getattr(plugin, name, None) is not None for name in vars(feature) if not name.startswith("_"))


def capabilities_of(runtime: type[Runtime], settings: Any = None) -> Capabilities:
    """Of a runtime's class; `settings` of its own table."""
    if not _supports(runtime, ports.DeclaresCapabilities):
        return Capabilities(runs_images=runtime.runs_images)
    found = runtime.capabilities(settings)
    assert isinstance(found, Capabilities)
    return found


async def stop(runtime: Runtime, order: Stop) -> None:
    """Runtimes that keep the replicas of each tenant apart have to know whose it is."""
    arguments = (order.attempt, order.ranks, order.grace_ms, order.reason)
    if _takes(type(runtime).stop, "project"):
        await cast(ports.SupportsProjectStop, runtime).stop(*arguments, project=order.project)
    else:
        await runtime.stop(*arguments)


@lru_cache
def _takes(call: Callable[..., Any], parameter: str) -> bool:
    return parameter in inspect.signature(call).parameters


def demand_of(runtime: Runtime) -> TellDemand | None:
    """How to tell the runtime what waits for room; None when it does not want to know."""
    return runtime.demand if _supports(runtime, ports.SupportsDemand) else None


async def checks_of(
    plugin: type[Runtime] | type[Store], settings: Any = None, projects: tuple[str, ...] = ()
) -> list[Finding]:
    """What `ffd doctor` says of it; `settings` of its own table, `projects` that the daemon knows, if one runs."""
    if not _supports(plugin, ports.SupportsChecks):
        return []
    if _takes(plugin.checks, "projects"):
        return await cast(ports.SupportsProjectChecks, plugin).checks(settings, projects)
    return await plugin.checks(settings)


def obstacles_of(runtime: Runtime, workflow: int) -> dict[AttemptId, str]:
    """What keeps launched attempts of a workflow from starting, as far as the runtime can tell."""
    return runtime.obstacles(workflow) if _supports(runtime, ports.SupportsObstacles) else {}


async def identify(runtime: Runtime | None, token: str) -> AttemptId:
    """Whose token this is, of those that the runtime gives to replicas. Refusal (unauthenticated): nobody's."""
    if not _supports(runtime, ports.SupportsIdentify):
        raise Refusal("the runtime of this daemon gives no tokens to tasks", code="unauthenticated")
    return await runtime.identify(token)


def outlives_store(runtime: Runtime) -> bool:
    """Does it keep files by workflow id where a daemon with a new store would find them? Then ids must not repeat."""
    return _supports(runtime, ports.DeclaresPersistentFiles) and bool(runtime.outlives_store)


def is_durable(store: Store) -> bool:
    """Does what it holds outlive this process?"""
    return not _supports(store, ports.DeclaresDurability) or bool(store.is_durable)


def is_shared(store: Store) -> bool:
    """May daemons on other machines lead on it, too?"""
    return _supports(store, ports.DeclaresSharing) and bool(store.is_shared)


def is_apart(logs: LogStore) -> bool:
    """Do other head nodes keep logs that are not here?"""
    return _supports(logs, ports.DeclaresSeparateLogs) and bool(logs.is_apart)


def copied(store: Store, name: str) -> CopiedStore:
    """The same store; Refusal when it cannot be copied. `name`: of the plugin."""
    if not _supports(store, CopiedStore):
        raise Refusal(f"the store {name} cannot be copied", hint="sqlite and postgres can")
    return store
