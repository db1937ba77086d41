"""Build tasks with gang roles for tests of the core. As in `builders`, the result is not validated."""

from typing import Any

from msgspec.structs import replace

from ffd.core.roles import largest_resources
from ffd.core.spec import Gang, GangRole, Resources, RoleProgram, Task
from ffd.testing.builders import task


def with_roles(original: Task, **roles: tuple[int, Resources]) -> Task:
    """Give a task gang roles, each written as `name=(replicas, resources)`. The task keeps its topology."""
    built = tuple(GangRole(name, replicas, resources) for name, (replicas, resources) in roles.items())
    size = sum(role.replicas for role in built)
    return replace(
        original,
        gang=replace(original.gang, replicas=size, min_replicas=0, wait_ms=0, success="all", roles=built),
        resources=largest_resources(built),
        role_programs=dict.fromkeys(roles, RoleProgram("run", original.script)),
    )


def roles_task(*roles: tuple[int, Resources], topology: str = "any", **fields: Any) -> Task:
    """Build a task `rl` whose gang roles are named a, b and so on. Extra keyword arguments are passed to `task`."""
    return with_roles(task("rl", gang=Gang(topology=topology), **fields), **dict(zip("abcdefgh", roles, strict=False)))
