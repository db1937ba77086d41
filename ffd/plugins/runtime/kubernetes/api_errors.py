"""Classify pod creation errors as temporary quota shortages, invalid pods or missing permissions."""

from __future__ import annotations

import re

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.api import Refused
from ffd.plugins.runtime.kubernetes.nodes import quantity

PERMISSIONS_HINT = "apply the manifests in config/kubernetes to grant ffd the required permissions"
QUOTA = re.compile(r"exceeded quota: (?P<name>[^,]+), requested: (?P<asked>.+), used: .+, limited: (?P<most>.+)")


class NoQuota(Unavailable):
    """Raised when a namespace's resource quota is temporarily exhausted."""


def classify_error(error: Refused) -> Exception:
    """Return the exception to raise when the API server rejects a new pod.

    The result is NoQuota if a later retry may succeed, Refused if this pod will never be accepted, or PluginError if
    ffd lacks a permission.
    """
    quota = QUOTA.search(error.message)
    if quota is not None:
        return _over_quota_error(quota) or NoQuota(f"the namespace's resource quota is exhausted: {error.message}")
    return permission_error(error) if "cannot create resource" in error.message or error.status == 404 else error


def _over_quota_error(quota: re.Match[str]) -> Refused | None:
    """Return a permanent error if the pod requests more than the namespace's entire quota, or None otherwise."""
    requested, limits = _parse_resources(quota["asked"]), _parse_resources(quota["most"])
    for name, amount in requested.items():
        if quantity(amount) > quantity(limits.get(name, amount)):
            message = (
                f"the pod requests {amount} {name}, but the namespace quota {quota['name']} allows only {limits[name]}"
            )
            return Refused(403, "Forbidden", message)
    return None


def _parse_resources(text: str) -> dict[str, str]:
    """Parse a resource list such as `pods=1,requests.cpu=2`."""
    return dict(part.split("=", 1) for part in text.split(",") if "=" in part)


def permission_error(error: Refused) -> PluginError:
    return PluginError(f"Kubernetes denied a request from ffd: {error.message}", hint=PERMISSIONS_HINT)
