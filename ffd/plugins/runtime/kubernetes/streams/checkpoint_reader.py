"""Start a helper pod that mounts one directory of a task read-only, for `ffd cp` after the task has ended.

The pod has the task's image, user and namespace, so it can read only what the task could. If the daemon dies, the pod
exits by itself once it has been idle for two minutes.
"""

import posixpath
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from ffd.core.effects import Launch
from ffd.errors import Refusal
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.helper_pods import Helper, helper_pod, problem_of
from ffd.plugins.runtime.kubernetes.manifest import pod_spec
from ffd.plugins.runtime.kubernetes.manifest.pod_volumes import ClaimMount
from ffd.plugins.runtime.kubernetes.pod_client import Pods
from ffd.plugins.runtime.kubernetes.pod_status import classify_pod
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.runtime.launch import Unstartable
from ffd.portable.shell_files import load_shell

READER = "ffd/checkpoint-reader"
UNTIL_IDLE = load_shell(__file__, "until_idle.sh").strip()


@asynccontextmanager
async def checkpoint_reader(
    api: Api, pods: Pods, settings: KubernetesSettings, launch: Launch, source: ClaimMount
) -> AsyncIterator[Pod]:
    """Yield a running reader pod that has the mount `source`, and delete it when the block exits."""
    async with AsyncExitStack() as stack:
        try:
            pod = await stack.enter_async_context(helper_pod(api, pods, settings, _reader(settings, launch, source)))
        except (Refused, Unstartable) as error:
            raise _cannot_start(source, getattr(error, "message", str(error))) from None
        if classify_pod(pod, False).stage != "running":
            raise _cannot_start(source, problem_of(pod))
        yield pod


def _cannot_start(source: ClaimMount, reason: str) -> Refusal:
    directory = posixpath.normpath(source.mount.get("subPath", ""))
    hint = f"the files are in the directory {directory} of the claim {source.claim}"
    return Refusal(f"cannot start a pod to read the checkpoint directory: {reason}", code="conflict", hint=hint)


def _reader(settings: KubernetesSettings, launch: Launch, source: ClaimMount) -> Helper:
    """Describe the pod. Raise Unstartable if the project may no longer use the task's template or volumes."""
    return Helper(
        kind="reader",
        label=READER,
        project=launch.project,
        workflow=launch.attempt.workflow,
        image=launch.image or settings.image,
        script=UNTIL_IDLE,
        claim=source.claim,
        mount={**source.mount, "readOnly": True},
        template=pod_spec.permitted_template(settings, launch),
        tolerate=launch.resources.tolerate,
    )
