"""The `Client` methods for roles and the audit log."""

import builtins
from collections.abc import AsyncIterator

from ffd.client.connection import Connection
from ffd.host.config.limits import PAGE_COUNT
from ffd.proto.ffd.v1 import roles_pb2 as pb
from ffd.proto.ffd.v1.roles_grpc import RolesStub
from ffd.protocol.codec import from_proto
from ffd.protocol.role_shapes import AuditEntry, RoleBinding, RoleChange, Verdict


class RoleCalls:
    """A mixin that provides the role and audit methods of `Client`."""

    _connection: Connection

    async def grant_role(self, subject: str, role: str, project: str) -> RoleChange:
        """Give `user:NAME` or `group:NAME` a role in a project and its subprojects, or in "*" for all projects.

        Requires the `admin` role in that project.
        """
        request = pb.RoleRequest(subject=subject, role=role, project=project)
        return from_proto(RoleChange, await self._connection.call(RolesStub, "Grant", request))

    async def revoke_role(self, subject: str, role: str, project: str) -> RoleChange:
        """Remove a role that `grant_role` has given. Raises `Refusal` (`not_found`) if there is no such role."""
        request = pb.RoleRequest(subject=subject, role=role, project=project)
        return from_proto(RoleChange, await self._connection.call(RolesStub, "Revoke", request))

    async def roles(self, project: str = "", *, subject: str = "") -> builtins.list[RoleBinding]:
        """List the roles that apply to `project` or its subprojects, or to any project that you administer."""
        roles: builtins.list[RoleBinding] = []
        while True:
            request = pb.ListRolesRequest(project=project, subject=subject, skip=len(roles))
            reply = await self._connection.call(RolesStub, "List", request)
            roles += [from_proto(RoleBinding, role) for role in reply.roles]
            if not reply.more:
                return roles

    async def can(self, verb: str, target: str = "", *, project: str = "") -> Verdict:
        """Tell whether you may perform an operation, such as `cancel`, on a workflow or in a project, and why."""
        request = pb.CanRequest(verb=verb, target=target, project=project)
        return from_proto(Verdict, await self._connection.call(RolesStub, "Can", request))

    async def audit(
        self, project: str = "", *, user: str = "", since_at_ms: int = 0, until_at_ms: int = 0, limit: int = 0
    ) -> AsyncIterator[AuditEntry]:
        """Yield the audit entries of the projects that you administer, newest first. A `limit` of 0 yields all."""
        request = pb.AuditRequest(project=project, user=user, since_at_ms=since_at_ms, until_at_ms=until_at_ms)
        count = 0
        while not limit or count < limit:
            request.limit = min(limit - count, PAGE_COUNT) if limit else 0
            reply = await self._connection.call(RolesStub, "Audit", request)
            for entry in reply.entries:
                yield from_proto(AuditEntry, entry)
            if not reply.next:
                return
            count += len(reply.entries)
            request.before = reply.next
