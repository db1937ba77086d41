"""The `Storage` gRPC service."""

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.operations import storage
from ffd.api.server_context import ServerContext
from ffd.proto.ffd.v1 import storage_grpc
from ffd.proto.ffd.v1 import storage_pb2 as pb
from ffd.protocol.disk_shapes import DiskUsage
from ffd.protocol.shapes import CacheDropped, StoragePage


class Storage(storage_grpc.StorageBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("storage")
    async def Get(self, access: Access, request: pb.StorageRequest) -> StoragePage:
        return await storage.storage(access, request.project)

    @unary("disk_usage")
    async def GetDiskUsage(self, access: Access, request: pb.DiskUsageRequest) -> DiskUsage:
        return await storage.disk_usage(access, request.project, request.ref)

    @unary("drop_cache")
    async def DropCache(self, access: Access, request: pb.DropCacheRequest) -> CacheDropped:
        return await storage.drop_cache(access, request.project, request.workflow, request.task)
