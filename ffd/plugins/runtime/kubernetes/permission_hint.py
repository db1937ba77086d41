"""Name a failed pod's user and the remedy, if its last output reports a missing permission. This module has no I/O.

The hint is only shown. It changes neither the cause of the failure nor its retries.
"""

import re

from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.pod_status import CONTAINER

# EACCES and EPERM, and how apt, dpkg, dnf, yum and conda report that they need root. SSH's "Permission denied
# (publickey)" and "Permission denied, please try again" are about another machine.
DENIED = re.compile(
    r"permission denied(?! \((publickey|password|gssapi|keyboard)|, please)|operation not permitted|are you root\?"
    r"|superuser privilege|need to be root|does not have write permissions",
    re.IGNORECASE,
)
GUIDE = "see `ffd docs from-kubernetes#images-that-expect-root`"
AS_USER = "write below $HOME or to a volume with `scratch: true`, or ask the operator for a template that runs as root"
AS_ROOT = "root is still subject to a shared volume's access rules, and lacks most capabilities; ask the operator"


def permission_hint(pod: Pod, output: str) -> str:
    """Return the hint for a pod whose log or start error ends with `output`, or "" if no permission was denied."""
    if not DENIED.search(output):
        return ""
    user_id = _user_id(pod)
    if user_id is None:
        user, remedy = (
            "its image's default user",
            "unless that is root, write below $HOME or to a volume with `scratch: true`",
        )
    elif user_id == 0:
        user, remedy = "root (UID 0)", AS_ROOT
    else:
        user, remedy = f"UID {user_id}", AS_USER
    return f"a permission was denied, and the pod ran as {user}: {remedy}; {GUIDE}"


def _user_id(pod: Pod) -> int | None:
    """Return the UID of the task's container. It comes from the pod, because a webhook may have changed it."""
    candidates = [
        *(status.user.linux.uid for status in pod.status.container_statuses if status.name == CONTAINER),
        *(each.security_context.run_as_user for each in pod.spec.containers if each.name == CONTAINER),
        pod.spec.security_context.run_as_user,
    ]
    return next((user_id for user_id in candidates if user_id is not None), None)
