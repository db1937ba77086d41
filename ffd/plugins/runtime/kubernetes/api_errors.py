"""What it means that the API server refuses a pod: wait, change the document, or ask the operator.

Pure. Called by `runtime`.
"""

from __future__ import annotations

import re

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.api import Refused
from ffd.plugins.runtime.kubernetes.nodes import quantity

RIGHTS = "config/kubernetes has the rights that ffd needs"
QUOTA = re.compile(r"exceeded quota: (?P<name>[^,]+), requested: (?P<asked>.+), used: .+, limited: (?P<most>.+)")


class NoQuota(Unavailable):
    """The namespace has no room now."""


def meaning_of(error: Refused) -> Exception:
    """NoQuota: it may be made later. Refused: never, as it is. PluginError: ffd lacks a right."""
    quota = QUOTA.search(error.message)
    if quota is not None:
        return _beyond(quota) or NoQuota(f"the quota of its namespace is used up: {error.message}")
    return no_right(error) if "cannot create resource" in error.message or error.status == 404 else error


def _beyond(quota: re.Match[str]) -> Refused | None:
    """It asks for more than all that the namespace may have."""
    asked, most = _amounts(quota["asked"]), _amounts(quota["most"])
    for name, amount in asked.items():
        if quantity(amount) > quantity(most.get(name, amount)):
            said = f"it asks for {amount} of {name}, and the quota {quota['name']} of its namespace is {most[name]}"
            return Refused(403, "Forbidden", said)
    return None


def _amounts(text: str) -> dict[str, str]:
    """`pods=1,requests.cpu=2`."""
    return dict(part.split("=", 1) for part in text.split(",") if "=" in part)


def no_right(error: Refused) -> PluginError:
    return PluginError(f"Kubernetes does not let ffd do its work: {error.message}", hint=RIGHTS)
