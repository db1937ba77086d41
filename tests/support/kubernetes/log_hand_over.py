"""Hand logs over to a new leader."""

from ffd.errors import Unavailable
from ffd.plugins.logs.cold_blobs import BlobColdLogs
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.logs.tiered import TieredLogs
from support.kubernetes.kubernetes_world import KubernetesWorld, TeamRuntime


class ColdStore(BlobColdLogs):
    failures_count = 0

    async def segments(self, log):
        if self.failures_count:
            self.failures_count -= 1
            raise Unavailable("the cold store is down")
        return await super().segments(log)


def lead_from(world: KubernetesWorld, node: str, cold: ColdStore) -> TieredLogs:
    """Make the world's next runtime run on a head node with its own disk, and return that node's log store."""

    async def database_id() -> str:
        return "db"

    async def open_runtime() -> TeamRuntime:
        return TeamRuntime(world.directory / node, logs, world.settings_table)

    logs = TieredLogs(FileLogs(world.directory / node, is_apart=True), cold, database_id)
    world.open = open_runtime
    return logs
