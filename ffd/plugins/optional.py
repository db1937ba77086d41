"""What a plugin may have beside what its port demands, and what holds when it does not have it.

The one place that knows that plugins differ in age: the daemon asks here, not the plugin. Never here: plugins by name.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import lru_cache
from typing import Any, cast

from ffd.core.effects import Stop
from ffd.core.model import AttemptId
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities, CopiedStore, Finding, LogStore, Runtime, Store, TellDemand


def capabilities_of(runtime: type[Runtime], settings: Any = None) -> Capabilities:
    """Of a runtime's class; `settings` of its own table."""
    capabilities = getattr(runtime, "capabilities", None)
    if capabilities is None:
        return Capabilities(runs_images=runtime.runs_images)
    found = capabilities(settings)
    assert isinstance(found, Capabilities)
    return found


async def stop(runtime: Runtime, order: Stop) -> None:
    """Runtimes that keep the replicas of each tenant apart have to know whose it is."""
    more = {"project": order.project} if _takes(type(runtime).stop, "project") else {}
    await cast(Any, runtime).stop(order.attempt, order.ranks, order.grace_ms, order.reason, **more)


@lru_cache
def _takes(call: Callable[..., Any], parameter: str) -> bool:
    return parameter in inspect.signature(call).parameters


def demand_of(runtime: Runtime) -> TellDemand | None:
    """How to tell the runtime what waits for room; None when it does not want to know."""
    found: TellDemand | None = getattr(runtime, "demand", None)
    return found


async def checks_of(
    plugin: type[Runtime] | type[Store], settings: Any = None, projects: tuple[str, ...] = ()
) -> list[Finding]:
    """What `ffd doctor` says of it; `settings` of its own table, `projects` that the daemon knows, if one runs."""
    checks = getattr(plugin, "checks", None)
    if checks is None:
        return []
    found: list[Finding] = await (checks(settings, projects) if _takes(checks, "projects") else checks(settings))
    return found


def obstacles_of(runtime: Runtime, workflow: int) -> dict[AttemptId, str]:
    """What keeps launched attempts of a workflow from starting, as far as the runtime can tell."""
    obstacles = getattr(runtime, "obstacles", None)
    found: dict[AttemptId, str] = obstacles(workflow) if obstacles is not None else {}
    return found


async def identify(runtime: Runtime | None, token: str) -> AttemptId:
    """Whose token this is, of those that the runtime gives to replicas. Refusal (unauthenticated): nobody's."""
    ask = getattr(runtime, "identify", None)
    if ask is None:
        raise Refusal("the runtime of this daemon gives no tokens to tasks", code="unauthenticated")
    found: AttemptId = await ask(token)
    return found


def outlives_store(runtime: Runtime) -> bool:
    """Does it keep files by workflow id where a daemon with a new store would find them? Then ids must not repeat."""
    return bool(getattr(runtime, "outlives_store", False))


def is_durable(store: Store) -> bool:
    """Does what it holds outlive this process?"""
    return bool(getattr(store, "is_durable", True))


def is_shared(store: Store) -> bool:
    """May daemons on other machines lead on it, too?"""
    return bool(getattr(store, "is_shared", False))


def is_apart(logs: LogStore) -> bool:
    """Do other head nodes keep logs that are not here?"""
    return bool(getattr(logs, "is_apart", False))


def copied(store: Store, name: str) -> CopiedStore:
    """The same store; Refusal when it cannot be copied. `name`: of the plugin."""
    if not all(hasattr(store, wanted) for wanted in ("pages", "has", "fill")):
        raise Refusal(f"the store {name} cannot be copied", hint="sqlite and postgres can")
    return cast(CopiedStore, store)
