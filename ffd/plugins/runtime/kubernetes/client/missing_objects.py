"""Create an object only if it is missing, with no permission besides `create`.

A dry run without the object's data finds that out. Unlike a real request for an existing object, it is small, and
Kubernetes does not charge it to a ResourceQuota.

A refusal whose `action` is "done" means that the object already exists (see `error_policy`).
"""

import re
from typing import Any

from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.objects import KubeStruct
from ffd.plugins.runtime.kubernetes.client.protobuf import PROTOBUF, encode_config_map

DATA_FIELDS = ("data", "binaryData")
# The real request would get these refusals too. An admission policy may only object to the missing data.
CERTAIN_REFUSAL = re.compile(r'exceeded quota: |User "[^"]*" cannot ')


async def dry_run(api: Api, path: str, body: dict[str, Any]) -> None:
    """Raise Refused if Kubernetes would not add the object, without its data, to the collection at `path`."""
    without_data = {field: value for field, value in body.items() if field not in DATA_FIELDS}
    await api.call("POST", f"{path}?dryRun=All", KubeStruct, without_data)


async def may_be_missing(api: Api, path: str, body: dict[str, Any]) -> bool:
    """Return False if the object is known to exist. Raise Refused if it cannot be created in any case."""
    try:
        await dry_run(api, path, body)
    except Refused as error:
        if CERTAIN_REFUSAL.search(error.message):
            raise
        return error.action != "done"
    return True


async def create_object(api: Api, path: str, body: dict[str, Any]) -> None:
    """Create an object unless it exists. Raise Refused if Kubernetes rejects it."""
    try:
        await _post(api, path, body)
    except Refused as error:
        if error.action != "done":
            raise


async def _post(api: Api, path: str, body: dict[str, Any]) -> None:
    """Send a ConfigMap with binary data as protobuf, which is smaller, and any other object as JSON."""
    if "binaryData" in body:
        try:
            await api.call("POST", path, KubeStruct, encode_config_map(body), PROTOBUF)
            return
        except Refused as error:
            if error.action == "done":  # Any other refusal may be that of a proxy that reads only JSON.
                raise
    await api.call("POST", path, KubeStruct, body)
