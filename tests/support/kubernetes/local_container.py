"""Run a pod's container as a local process."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import SDK_DIR
from ffd.plugins.runtime.kubernetes.manifest.sidecar import SPOOL
from support.kubernetes.kubernetes_world import DAEMON_HOST


def run_container(container: dict[str, Any], directory: Path) -> subprocess.Popen[bytes]:
    """Start a container's command with this machine's Python, and with its volumes in `directory`.

    The caller must write the pod's token to the file `token` there.
    """
    words = [
        word.replace(SPOOL, f"{directory}/spool").replace(SDK_DIR, str(directory)) for word in container["command"]
    ]
    env = {"PATH": os.defpath, **{variable["name"]: variable["value"] for variable in container["env"]}}
    env["FFD_ADDRESS"] = env["FFD_ADDRESS"].replace(DAEMON_HOST, "127.0.0.1")
    env["FFD_TOKEN_FILE"] = f"{directory}/token"
    return subprocess.Popen([sys.executable, *words[1:]], env=env, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
