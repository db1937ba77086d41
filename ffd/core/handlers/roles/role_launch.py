"""Combine the launch requests of a task's gang roles into one."""

from collections.abc import Sequence

from msgspec.structs import replace

from ffd.core.effects import ROLE_FIELDS, Launch, RoleLaunch
from ffd.core.roles import lead_index
from ffd.core.spec import Task


def join_launches(task: Task, parts: Sequence[Launch]) -> Launch:
    """Combine the launch requests of a task's gang roles into one request for the whole gang.

    `parts` has one request per role, in the order of `task.gang.roles`. The result lists the input artifacts of all
    roles, once per path. Its other task-wide fields come from the lead role: the first that is not a service.
    """
    gang = task.gang
    lead = lead_index(task.gang)
    roles = []
    for index, (role, part) in enumerate(zip(gang.roles, parts, strict=True)):
        program = task.role_programs[role.name]
        per_role_fields = {field: getattr(part, field) for field in ROLE_FIELDS}  # resources, script, env and so on
        roles.append(
            RoleLaunch(
                name=role.name,
                first_rank=gang.ranks_of(role.name).start,
                replicas=role.replicas,
                is_service=role.is_service,
                is_lead=index == lead,
                ports=program.ports,
                ready=program.ready,
                restart_count=program.restart_count,
                **per_role_fields,
            )
        )

    inputs_by_path = {artifact.path: artifact for part in parts for artifact in part.inputs}
    return replace(
        parts[lead],
        gang=gang,
        roles=tuple(roles),
        inputs=tuple(inputs_by_path.values()),
        watches_inputs=any(part.watches_inputs for part in parts),
    )
