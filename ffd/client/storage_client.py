"""The `Client` methods for a project's use of space and its cached results."""

from collections.abc import Sequence

from ffd.client.cluster_client import new_key
from ffd.client.connection import Connection
from ffd.core.commands import Done
from ffd.proto.ffd.v1 import retention_pb2
from ffd.proto.ffd.v1 import storage_pb2 as pb
from ffd.proto.ffd.v1.retention_grpc import RetentionStub
from ffd.proto.ffd.v1.storage_grpc import StorageStub
from ffd.protocol.codec import from_proto
from ffd.protocol.disk_shapes import DiskUsage
from ffd.protocol.removal_shapes import FileRemoval, Removal
from ffd.protocol.shapes import CacheDropped, StoragePage

REMOVE_TIMEOUT_S = 3_600.0  # a run can have millions of files on a network file system


class StorageCalls:
    """A mixin that provides the storage methods of `Client`. Each acts on `project`, or else on the client's."""

    _connection: Connection
    _project: str

    async def storage(self, *, project: str = "") -> StoragePage:
        """Report a project's blob usage and cached results."""
        request = pb.StorageRequest(project=project or self._project)
        return from_proto(StoragePage, await self._connection.call(StorageStub, "Get", request))

    async def disk_usage(self, ref: str = "", *, project: str = "") -> DiskUsage:
        """Report the directories and size of the run `ref`, or else of a project's runs (`*` for all projects)."""
        request = pb.DiskUsageRequest(project=project or self._project, ref=ref)
        return from_proto(DiskUsage, await self._connection.call(StorageStub, "GetDiskUsage", request))

    async def drop_cache(self, workflow: str = "", task: str = "", *, project: str = "") -> CacheDropped:
        """Drop a project's cached results, or only those from workflows or tasks with the given names."""
        request = pb.DropCacheRequest(project=project or self._project, workflow=workflow, task=task)
        return from_proto(CacheDropped, await self._connection.call(StorageStub, "DropCache", request))

    async def set_ttl(self, ref: str, ttl: str, *, key: str = "") -> Done:
        """Set how long the run `ref` is kept after its end. The run may still be in progress.

        `ttl` is a duration such as "90d", or "never" to keep the run forever. `key` is an idempotency key.
        """
        request = retention_pb2.SetTtlRequest(ref=ref, project=self._project, key=key or new_key(), ttl=ttl)
        return from_proto(Done, await self._connection.call(RetentionStub, "SetTtl", request))

    async def remove(self, ref: str, *, dry_run: bool = False, if_round: int = 0) -> Removal:
        """Delete a finished run and its files, and report what happened.

        Args:
            ref: A handle such as `train.3`, or an ID.
            dry_run: Only check the request, and report which files would be kept.
            if_round: If set, refuse unless this is the run's `round`: 1 plus its number of manual retries.
        """
        request = retention_pb2.RemoveRequest(ref=ref, project=self._project, dry_run=dry_run, if_round=if_round)
        reply = await self._connection.call(RetentionStub, "Remove", request, answer_timeout_s=REMOVE_TIMEOUT_S)
        return from_proto(Removal, reply)

    async def remove_files(
        self, ref: str, task: str, items: Sequence[int], *, dry_run: bool = False, if_round: int = 0
    ) -> FileRemoval:
        """Delete the working directories and checkpoints of some items of a finished run, and return what is left.

        Their outputs, curves and logs stay. `ref` and `if_round` are as for `remove`, and a dry run deletes nothing.
        """
        request = retention_pb2.RemoveFilesRequest(
            ref=ref, project=self._project, task=task, items=items, dry_run=dry_run, if_round=if_round
        )
        reply = await self._connection.call(RetentionStub, "RemoveFiles", request, answer_timeout_s=REMOVE_TIMEOUT_S)
        return from_proto(FileRemoval, reply)
