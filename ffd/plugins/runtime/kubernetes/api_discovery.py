"""Version discovery and object deletion for optional Kubernetes API groups, such as Kueue's."""

from typing import Any

import msgspec

from ffd.plugins.runtime.kubernetes.api_errors import permission_error
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused


class Served(msgspec.Struct, frozen=True):
    version: str = ""


class ApiGroup(msgspec.Struct, frozen=True):
    versions: tuple[Served, ...] = ()


async def served_version(api: Api, group: str, known: tuple[str, ...]) -> str:
    """Choose the version of a Kubernetes API group to use, or return "" if the cluster serves no supported version.

    `known` lists the versions that ffd supports, in order of preference.
    """
    try:
        served = {entry.version for entry in (await api.call("GET", f"/apis/{group}", ApiGroup)).versions}
    except Refused as error:
        if error.status != 404:
            raise permission_error(error) from None
        return ""
    return next((version for version in known if version in served), "")


async def delete_object(api: Api, path: str) -> None:
    """Delete a Kubernetes object if it exists."""
    try:
        await api.call("DELETE", path, Any)
    except Refused as error:
        if error.action != "done":  # "done" means that the object is already gone
            raise permission_error(error) from None
