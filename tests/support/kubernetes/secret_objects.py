"""Search a cluster's objects for a secret."""

import json
from typing import Any

from support.kubernetes.control_plane import ControlPlane

VALUE = "s3cr3t $(HOME)\nvälue\n"


def objects(plane: ControlPlane, kind: str) -> list[dict[str, Any]]:
    return json.loads(plane.kubectl("-n", "ffd", "get", kind, "-o", "json"))["items"]
