"""Decide what a pod has at $FFD_CHECKPOINT_DIR. The first matching row applies.

    The task                                                     Gets
    names its own directory, or mounts a volume there            nothing from ffd
    has `checkpoint`, or mounts the checkpoint claim anyway      its directory on `kubernetes.checkpoint_claim`, if set
    has `checkpoint`, or runs under a process of ffd             an `emptyDir`, and a warning if it loses files there
    is a bare `command`                                          nothing, so that a save fails instead of being lost

Other tasks do not get the claim, because its volume may be available to only some nodes.

Without `checkpoint`, the pod mounts the directory's parent. As on the other runtimes, the directory then exists only
once the program has created it, and the program can rename or delete it. Its place on the claim is the same.
"""

from __future__ import annotations

from ffd._portable.checkpoint_dir import is_inside
from ffd._portable.process_tree import POD_STOP_FILE
from ffd._portable.shell_files import load_shell
from ffd.core._workflow.path_claims import volume_of
from ffd.core.effects import Launch
from ffd.plugins._runtime.kubernetes.manifest.pod_layout import (
    CHECKPOINT_PARENT,
    CHECKPOINTS,
    checkpoint_name,
    checkpoint_path,
    mounts_kept,
    persistent_dirs,
)
from ffd.plugins._runtime.kubernetes.settings import KubernetesSettings

# The warning for a pod in which ffd's only process is a shell. The others use `_runner.progress_watch`.
LOSS_TRAP = load_shell(__file__, "checkpoint_storage.sh", STOP_FILE=POD_STOP_FILE)


def is_managed(settings: KubernetesSettings, launch: Launch) -> bool:
    """Return whether it is up to ffd to provide the directory."""
    if checkpoint_path(settings, launch):
        return False
    volume = volume_of(launch, CHECKPOINTS)
    if volume is None:
        return True
    return launch.keeps_checkpoint and volume.mount.rstrip("/") != CHECKPOINTS  # ffd's mount goes inside the task's.


def mounts_parent(settings: KubernetesSettings, launch: Launch) -> bool:
    """Return whether the directory is in `CHECKPOINT_PARENT`. It stays around a volume that the task mounts in it."""
    has_volume_inside = any(is_inside(volume.mount, CHECKPOINTS) for volume in launch.volumes)
    return not launch.keeps_checkpoint and not has_volume_inside and is_managed(settings, launch)


def directory_of(settings: KubernetesSettings, launch: Launch) -> str:
    """Return the value of $FFD_CHECKPOINT_DIR."""
    if mounts_parent(settings, launch):
        return f"{CHECKPOINT_PARENT}/{checkpoint_name(launch)}"
    return checkpoint_path(settings, launch) or CHECKPOINTS


def is_on_claim(settings: KubernetesSettings, launch: Launch) -> bool:
    may_mount = (
        launch.keeps_checkpoint or settings.checkpoint_claim == settings.run_claim or mounts_kept(settings, launch)
    )
    return bool(settings.checkpoint_claim) and may_mount and is_managed(settings, launch)


def is_deleted_with_pod(settings: KubernetesSettings, launch: Launch) -> bool:
    """Return whether the manifest shows that no file in the directory outlives the pod."""
    path = directory_of(settings, launch)
    if is_on_claim(settings, launch) or not path.startswith("/"):
        return False
    if checkpoint_path(settings, launch) and launch.template:  # The template may mount a volume there.
        return False
    return not any(is_inside(path, mount) or is_inside(mount, path) for mount in persistent_dirs(settings, launch))
