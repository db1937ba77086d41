"""Parts of the API that a cluster may have or not, as that of Kueue: which version is served, and objects of them."""

from __future__ import annotations

from typing import Any

import msgspec

from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.api_errors import no_right


class Served(msgspec.Struct, frozen=True):
    version: str = ""


class ApiGroup(msgspec.Struct, frozen=True):
    versions: tuple[Served, ...] = ()


async def served_version(api: Api, group: str, known: tuple[str, ...]) -> str:
    """The first of the `known` versions that the cluster serves; "" when it serves none."""
    try:
        served = {one.version for one in (await api.call("GET", f"/apis/{group}", ApiGroup)).versions}
    except Refused as error:
        if error.status != 404:
            raise no_right(error) from None
        return ""
    return next((version for version in known if version in served), "")


async def delete_object(api: Api, path: str) -> None:
    """One that is gone need not be deleted."""
    try:
        await api.call("DELETE", path, Any)
    except Refused as error:
        if error.status != 404:
            raise no_right(error) from None
