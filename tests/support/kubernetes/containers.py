"""Build the container of a launch."""

import re
from pathlib import Path
from typing import Any

import msgspec

from ffd.core.spec import Volume
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from support.kubernetes.launches import SETTINGS, command_of, make_launch

WITH_CLAIMS = msgspec.structs.replace(SETTINGS, claims=("data",), checkpoint_claim="ckpt", env={"TEXT": "$TEXT/d"})


def container_of(volume: Path, **fields: Any) -> tuple[list[str], dict[str, str]]:
    """Return a pod's command and environment, without the escapes that Kubernetes removes."""
    launch = make_launch(**{"volumes": (Volume("data", str(volume)),), "argv": (), **fields})
    (container,) = pod_of(WITH_CLAIMS, launch, 0, {})["spec"]["containers"]
    env = {entry["name"]: entry["value"].replace("$$", "$") for entry in container["env"]}
    return [re.sub(r"\$\$", "$", word) for word in command_of(container)], env
