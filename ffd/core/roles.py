"""Split a task with gang roles into one plain task per role, and join them again.

Code that reads or changes programs then needs no rules of its own for roles:

    secrets = {secret for each in role_tasks(task) for secret in each.secrets.values()}
    task = map_roles(task, lambda each: replace(each, image=each.image or default_image))

A task without roles is its own only role. The task of a role has the name and all other settings of the whole task.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from ffd.core.spec import Gang, GangRole, Resources, RoleProgram, Task

# The fields that `RoleProgram` and `Task` have in common.
OWN_FIELDS: Final = tuple(field for field in RoleProgram.__struct_fields__ if field in Task.__struct_fields__)
LED_LAUNCHERS: Final = ("mpi", "ray")  # they run the program on the first replica, which starts work on the others


def lead_index(gang: Gang) -> int:
    """Return the position of the lead role, which is the first one that is not a service. 0 without roles."""
    return next((index for index, role in enumerate(gang.roles) if not role.is_service), 0)


def role_tasks(task: Task) -> Sequence[Task]:
    """Return a task without roles for each gang role of `task`, in the order of their ranks."""
    return [role_task(task, role) for role in task.gang.roles] if task.role_programs else (task,)


def all_role_tasks(tasks: Iterable[Task]) -> list[Task]:
    return [each for task in tasks for each in role_tasks(task)]


def role_task(task: Task, role: GangRole | None) -> Task:
    """Return what one gang role runs as a task of its own, or `task` itself if `role` is None."""
    if role is None:
        return task
    program, prefix = task.role_programs[role.name], f"{role.name}."
    is_lead = role.name == task.gang.roles[lead_index(task.gang)].name
    gang = replace(
        task.gang,
        replicas=role.replicas,
        launcher=role.launcher,
        success="leader" if role.launcher in LED_LAUNCHERS else "all",
        is_single=role.replicas == 1,
        roles=(),
    )
    return replace(
        task,
        **{field: getattr(program, field) for field in OWN_FIELDS},
        resources=role.resources,
        gang=gang,
        outputs=task.outputs if is_lead else {},
        stored_on_failure=task.stored_on_failure if is_lead else (),
        request_fields={
            key[len(prefix) :]: text for key, text in task.request_fields.items() if key.startswith(prefix)
        },
        role_programs={},
    )


def lead_task(task: Task) -> Task:
    """Return what the lead role runs as a task of its own, or `task` itself if it has no roles."""
    return role_task(task, task.gang.role_of(task.gang.lead_rank))


def map_roles(task: Task, change: Callable[[Task], Task]) -> Task:
    """Apply `change` to the task of each gang role, and join the results."""
    return join_roles(task, [change(each) for each in role_tasks(task)]) if task.role_programs else change(task)


def join_roles(task: Task, parts: Sequence[Task]) -> Task:
    """Return `task` with the programs and resources of `parts`, which are changed results of `role_tasks`.

    The result depends on everything that any part depends on. Its other settings are those of the lead role's part.
    """
    if not task.role_programs:
        return parts[0]
    lead, pairs = parts[lead_index(task.gang)], list(zip(task.gang.roles, parts, strict=True))
    needs = {need.task: need for need in lead.needs}
    for part in parts:
        needs.update({need.task: need for need in part.needs if need.task not in needs})
    roles = tuple(replace(role, replicas=part.gang.replicas, resources=part.resources) for role, part in pairs)
    return replace(
        lead,
        needs=tuple(needs.values()),
        resources=largest_resources(roles),
        gang=with_roles(task.gang, roles),
        request_fields={
            f"{role.name}.{key}": text for role, part in pairs for key, text in part.request_fields.items()
        },
        resources_by_gpus=(),
        role_programs={
            role.name: replace(task.role_programs[role.name], **{field: getattr(part, field) for field in OWN_FIELDS})
            for role, part in pairs
        },
    )


def with_roles(gang: Gang, roles: tuple[GangRole, ...]) -> Gang:
    replicas = sum(role.replicas for role in roles)
    return replace(gang, replicas=replicas, is_single=replicas == 1, roles=roles)


def largest_resources(roles: Iterable[GangRole]) -> Resources:
    """Return the request of the role whose replicas need the most GPUs, then CPUs, then memory."""
    return max(
        (role.resources for role in roles),
        key=lambda each: (each.held_gpu_millis, each.mig_count, each.cpu_millis, each.held_memory_bytes),
    )
