"""The `Roles` gRPC service: roles, permission checks and the audit log."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.operations.can import can
from ffd.api.operations.members import read_audit_log
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import roles_grpc
from ffd.proto.ffd.v1 import roles_pb2 as pb
from ffd.protocol.role_shapes import AuditPage, RoleChange, RoleList, Verdict


class Roles(roles_grpc.RolesBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("grant_role")
    async def Grant(self, access: Access, request: pb.RoleRequest) -> RoleChange:
        return await self.server.members.grant(access, request.subject, request.role, request.project)

    @unary("revoke_role")
    async def Revoke(self, access: Access, request: pb.RoleRequest) -> RoleChange:
        return await self.server.members.revoke(access, request.subject, request.role, request.project)

    @unary("roles")
    async def List(self, access: Access, request: pb.ListRolesRequest) -> RoleList:
        return await self.server.members.page(access, request.project, request.subject, request.skip)

    @unary("can")
    async def Can(self, access: Access, request: pb.CanRequest) -> Verdict:
        return await can(access, request.verb, request.target, request.project)

    @unary("audit")
    async def Audit(self, access: Access, request: pb.AuditRequest) -> AuditPage:
        return await read_audit_log(
            access,
            request.project,
            request.user,
            request.since_at_ms,
            request.until_at_ms,
            request.before,
            request.limit,
        )
