"""Read a task's log."""

from ffd.plugins.logs.files import FileLogs
from support.kubernetes.kubernetes_world import A, KubernetesWorld


async def log_of(world: KubernetesWorld, until: bytes = b"") -> bytes:
    """Wait until attempt A's log ends with `until`, and return the log."""
    logs = FileLogs(world.directory / "state")
    while not (data := (await logs.read(A, 0, 0, 2 << 20)).data).endswith(until):
        await logs.wait(A, 0, len(data), 10_000)
    await logs.close()
    return data
