"""The SDK for images that lack it: a ConfigMap, which every pod mounts at /ffd/sdk (decision 21).

    ffd.py     `sdk_loader`: prefers an ffd that the image has installed
    sdk.zip    the standalone SDK

It is immutable and named by its content, so an upgrade of the daemon changes nothing under a running task.
"""

from __future__ import annotations

import base64
import hashlib
import io
import zipfile
from functools import cache
from pathlib import Path
from typing import Any

from ffd.sdk_files import sdk_files

SDK_DIR, SDK_LABEL = "/ffd/sdk", "ffd/sdk"


@cache
def sdk_map() -> dict[str, Any]:
    """Shared by all callers: do not change it."""
    loader, packed = Path(__file__).with_name("sdk_loader.py").read_text(), io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        for name, content in sdk_files().items():
            archive.writestr(zipfile.ZipInfo(f"ffd/{name}"), content, zipfile.ZIP_DEFLATED)  # with a fixed date
    digest = hashlib.sha256(loader.encode() + packed.getvalue()).hexdigest()[:12]
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": f"ffd-sdk-{digest}", "labels": {SDK_LABEL: digest}},
        "immutable": True,
        "data": {"ffd.py": loader},
        "binaryData": {"sdk.zip": base64.b64encode(packed.getvalue()).decode()},
    }
