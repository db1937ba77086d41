"""The `Metrics` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.operations import series
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import series_grpc
from ffd.proto.ffd.v1 import series_pb2 as pb
from ffd.protocol.series_shapes import SeriesPage, SeriesQuery


class Metrics(series_grpc.MetricsBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("series")
    async def ReadSeries(self, access: Access, request: pb.ReadSeriesRequest) -> SeriesPage:
        query = SeriesQuery(
            task=request.task,
            item=request.item if request.HasField("item") else -1,
            attempt=request.attempt,
            names=tuple(request.names),
            points=request.points,
            raw=request.raw,
            after=request.after,
            use=request.use,
        )
        return await series.read(access, request.ref, request.project, query)
