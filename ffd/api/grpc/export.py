"""The `Export` gRPC service."""

from msgspec.structs import asdict

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.operations import export
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import export_grpc
from ffd.proto.ffd.v1 import export_pb2 as pb


class Export(export_grpc.ExportBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("sinks")
    async def Sinks(self, access: Access, request: pb.SinksRequest) -> pb.SinksReply:
        return pb.SinksReply(sinks=[pb.SinkStatus(**asdict(status)) for status in export.sinks(access)])

    @unary("replay_sink")
    async def Replay(self, access: Access, request: pb.ReplayRequest) -> pb.SinkStatus:
        return pb.SinkStatus(**asdict(await export.replay(access, request.name, request.after, request.since_at_ms)))
