"""Check a gang's device claims (ResourceClaims) against the namespace's ResourceQuotas before its pods are created.

Kubernetes charges a claim when it creates the claim, which is after it has accepted the pod. Without this check, two
gangs could each get claims for half of their pods and wait for each other.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from ffd.plugins.runtime.kubernetes.api_errors import NoQuota
from ffd.plugins.runtime.kubernetes.capacity.namespace_quotas import NamespaceQuota
from ffd.plugins.runtime.kubernetes.capacity.resource_quota import QUEUED
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.objects import KubeStruct, quantity
from ffd.plugins.runtime.kubernetes.devices.objects import GROUP
from ffd.plugins.runtime.kubernetes.pod_client import API, collection
from ffd.plugins.runtime.launch import Unstartable

CLAIMS = f"count/resourceclaims.{GROUP}"


class QuotaList(KubeStruct, frozen=True, gc=False):
    items: tuple[NamespaceQuota, ...] | None = None


def quota_name(device_class: str) -> str:
    """Return the name under which a ResourceQuota limits the devices of a class."""
    return f"{device_class}.deviceclass.{GROUP}/devices"


def charge_of(templates: Iterable[dict[str, Any]], classes: Mapping[str, str]) -> Counter[str]:
    """Return what one claim from each of the templates uses of a ResourceQuota.

    `classes` has each DeviceClass's extended resource name, such as `nvidia.com/gpu`, whose quota also limits claims.
    """
    charge: Counter[str] = Counter()
    for template in templates:
        charge[CLAIMS] += 1
        for request in template["spec"]["spec"]["devices"]["requests"]:
            name, count = request["exactly"]["deviceClassName"], request["exactly"]["count"]
            charge[quota_name(name)] += count
            if resource := classes.get(name):
                charge.update(
                    {f"requests.{resource}": count, f"requests.deviceclass.resource.kubernetes.io/{name}": count}
                )
    return charge


async def quotas_in(api: Api, namespace: str) -> tuple[NamespaceQuota, ...]:
    """Return a namespace's ResourceQuotas, or none if ffd may not list them. Those with scopes do not limit claims."""
    try:
        quotas = (await api.call("GET", collection(API, namespace, "resourcequotas"), QuotaList)).items or ()
    except Refused:
        return ()
    return tuple(quota for quota in quotas if not (quota.spec.scopes or quota.spec.scope_selector))


def check_quotas(quotas: Iterable[NamespaceQuota], needed: Counter[str], promised: Counter[str]) -> None:
    """Raise Unstartable if the claims can never fit a quota, or NoQuota if they do not fit now.

    `promised` is the charge of earlier tasks whose claims do not exist yet, so tasks start in order of arrival.
    """
    limits = [(quota, name) for quota in quotas for name in needed if name in quota.status.hard]
    for quota, name in limits:
        if needed[name] > quantity(hard := quota.status.hard[name]):
            raise Unstartable(
                f"the task requests {needed[name]} {name}, "
                f"but the namespace quota {quota.metadata.name} allows only {hard}"
            )
    for quota, name in limits:
        hard, used = quota.status.hard[name], quantity(quota.status.used.get(name, "0")) + promised[name]
        if needed[name] + used > quantity(hard):
            raise NoQuota(
                f"the namespace's resource quota is exhausted: the task needs {needed[name]} {name}, and {used} "
                f"of the {hard} in quota {quota.metadata.name} are in use or awaited by earlier tasks",
                code=QUEUED,
            )
