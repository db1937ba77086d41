"""The table [kubernetes]: settings of the runtime `kubernetes`. Apart from it: reading a file imports no runtime."""

from __future__ import annotations

import re
from typing import Annotated, Literal

import msgspec

from ffd.plugins.ports import Offer
from ffd.plugins.tenant_policy import TENANT, TENANT_CHARS

# `{tenant}` ends the name, or a dot follows: with `{tenant}-*` the project `a` would reach what belongs to `a-b`.
NAMES = re.compile(r"[a-z0-9.-]*(\{tenant\}(\.[a-z0-9.-]*\*?)?|\*)?")


NAMED = re.compile(r"(?!-)[a-z0-9-]*\{tenant\}[a-z0-9-]*(?<!-)")
NAMED_CHARS = 63 - TENANT_CHARS  # that a name has beside {tenant}
LINUX_RIGHT = re.compile(r"(?!ALL$|SYS_ADMIN$)[A-Z_]+")  # these two would make whoever has them master of the node
OWN = "ffd/"  # labels and annotations that begin so are ours


class PodTemplate(msgspec.Struct, frozen=True, kw_only=True):
    """[kubernetes.templates.NAME]: what a task gets with `template: NAME`. Nothing else of a pod can be set."""

    tenants: tuple[str, ...] = ()  # projects that may use it, with all below them; none = all
    node_selector: dict[str, str] = {}  # labels that the node must have
    tolerate: tuple[str, ...] = ()  # taints that do not keep it away
    runtime_class: str = ""
    priority_class: str = ""
    service_account: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    capabilities: tuple[str, ...] = ()  # of Linux, as IPC_LOCK; they reach programs that run as root
    user_id: int | None = None  # instead of kubernetes.user_id
    host_network: bool = False

    def __post_init__(self) -> None:
        faults = []
        for setting, names in (("labels", self.labels), ("annotations", self.annotations)):
            if any(name.startswith(OWN) for name in names):
                faults.append(f"{setting}: names that begin with {OWN} are those of ffd itself")
        for name in self.capabilities:
            if not LINUX_RIGHT.fullmatch(name):
                wanted = "expected names such as IPC_LOCK, and neither ALL nor SYS_ADMIN"
                faults.append(f"capabilities: {wanted}, got {name!r}")
        _refuse(faults)

    def offer(self) -> Offer:
        return Offer(self.tenants, tuple(self.node_selector.items()), self.tolerate)


class KubernetesSettings(msgspec.Struct, frozen=True, kw_only=True):
    kubeconfig: str = ""  # how to reach the cluster; "" = as a pod of it, else as kubectl does
    context: str = ""  # of that file; "" = its current one
    namespace: str = ""  # where pods are made; "" = that of the context; `ml-{tenant}` = one for each tenant
    name: Annotated[str, msgspec.Meta(pattern="^[a-z][a-z0-9-]{0,14}$")] = "ffd"  # begins the names of all its pods
    gang_backend: Literal["ffd", "kueue", "podgroup"] = "ffd"  # who sees to it that a gang starts whole
    queue: Annotated[str, msgspec.Meta(pattern="^[a-z0-9{}-]+$")] = "default"  # of Kueue, for tasks; as `{tenant}`
    image: str = ""  # of tasks that name none
    user_id: int = 1000  # who programs run as; 0 = whom the image says
    service_account: str = ""  # of the pods, as `{tenant}`; "" = the namespace's default
    pull_secrets: tuple[str, ...] = ()  # secrets for private image registries
    checkpoint_claim: str = ""  # volume claim that keeps $FFD_CHECKPOINT_DIR; "" = it goes with its pod
    pod_tokens: bool = False  # tasks call ffd with a token of their pod, not of its variables
    run_claim: str = ""  # volume claim that has the $FFD_RUN_DIR of all workflows; "" = their tasks have none
    claims: tuple[str, ...] = ()  # volume claims that documents may name, as `datasets` or `{tenant}.*`
    secrets: tuple[str, ...] = ()  # secrets that documents may name, by the same rules
    templates: dict[str, PodTemplate] = {}  # what documents may name as `template`
    gpu_resource: str = "nvidia.com/gpu"  # what the cluster calls a whole GPU
    rdma_resource: str = "rdma/hca"  # what it calls an RDMA device
    tolerate: tuple[str, ...] = ("nvidia.com/gpu",)  # taints that keep no pod away
    patience_ms: int = 120_000  # how long a pod may lack its image or its room before that counts as a failure
    pending_ms: int = 3_600_000  # how long a pod may take to start when Kubernetes reports no fault, pull included
    lost_ms: int = 20_000  # how long a node may be unreachable before what runs there counts as lost
    log_streams_count: int = 500  # logs that are followed at once; others are read when their replica has ended

    def __post_init__(self) -> None:
        faults = []
        for name in ("namespace", "service_account", "queue"):
            rule = getattr(self, name)
            if "{" in rule and (not NAMED.fullmatch(rule) or len(rule.replace(TENANT, "")) > NAMED_CHARS):
                wanted = (
                    f"expected a name such as ml or ml-{{tenant}}, with at most {NAMED_CHARS} characters of its own"
                )
                faults.append(f"{name}: {wanted}, got {rule!r}")
        if self.namespace == TENANT:
            faults.append("namespace: write ml-{tenant}: with {tenant} alone, a project could be called kube-system")
        for setting in ("claims", "secrets"):
            for rule in getattr(self, setting):
                if not rule or not NAMES.fullmatch(rule):
                    wanted = "expected names such as datasets, scratch-* or {tenant}.*"
                    faults.append(f"{setting}: {wanted}, got {rule!r}")
        _refuse(faults)


def _refuse(faults: list[str]) -> None:
    """All at once, one a line, as the reader of settings wants them."""
    if faults:
        raise ValueError("\n".join(faults))
