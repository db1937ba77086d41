"""Check that the artifacts of a cached result are still intact on this machine, before a workflow reuses them."""

from collections.abc import Sequence

import anyio.to_thread

from ffd.core.effects import Artifact
from ffd.plugins.support import workflow_directories
from ffd.portable import checksums
from ffd.portable.checksums import CHECKSUMS_DIR


async def find_stale_in_thread(runs_dir: str, workflow: int, artifacts: Sequence[Artifact]) -> tuple[Artifact, ...]:
    """Call `find_stale` outside the limit on shared threads, because a file may stall."""
    return await anyio.to_thread.run_sync(
        find_stale, runs_dir, workflow, artifacts, abandon_on_cancel=True, limiter=anyio.CapacityLimiter(1)
    )


def find_stale(runs_dir: str, workflow: int, artifacts: Sequence[Artifact]) -> tuple[Artifact, ...]:
    """Return the artifacts that are missing or have changed, so that `workflow` cannot reuse them.

    An artifact may be in another workflow's directory under `runs_dir`. That directory gets a reference, which keeps
    it for as long as `workflow` is stored.
    """
    checksums_dir = f"{runs_dir}/{CHECKSUMS_DIR}"

    def is_stale(artifact: Artifact) -> bool:
        """Record a reference from `workflow` to the artifact, and return whether the artifact is unfit for reuse."""
        try:  # Add the reference first, so that retention cannot delete an artifact that was found intact.
            workflow_directories.add_reference(runs_dir, workflow, artifact.path)
        except OSError, ValueError:
            return True  # Without the reference, the artifact could be deleted at any time.
        return not checksums.is_intact(artifact.path, artifact.size, artifact.sha256, checksums_dir)

    return tuple(filter(is_stale, artifacts))
