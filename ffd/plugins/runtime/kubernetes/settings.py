"""The `[kubernetes]` settings. They have their own module so that loading settings does not import the runtime."""

from __future__ import annotations

import re
from typing import Annotated, Literal

import msgspec

from ffd.plugins.ports import Offer
from ffd.plugins.tenant_policy import TENANT, TENANT_CHARS

# `{tenant}` must end the pattern or be followed by a dot. With `{tenant}-*`, project `a` could access the claims and
# secrets of project `a-b`.
ALLOWLIST_PATTERN = re.compile(r"[a-z0-9.-]*(\{tenant\}(\.[a-z0-9.-]*\*?)?|\*)?")


TENANT_NAME_PATTERN = re.compile(r"(?!-)[a-z0-9-]*\{tenant\}[a-z0-9-]*(?<!-)")
NAMED_CHARS = 63 - TENANT_CHARS  # Maximum length of a name pattern, excluding `{tenant}`.
LINUX_CAPABILITY = re.compile(r"(?!ALL$|SYS_ADMIN$)[A-Z_]+")  # ALL and SYS_ADMIN would give a task control of its node.
RESERVED_PREFIX = "ffd/"  # Labels and annotations with this prefix are reserved for ffd.


class PodTemplate(msgspec.Struct, frozen=True, kw_only=True):
    """Pod options that the operator defines in `[kubernetes.templates.NAME]` and a task selects with `template: NAME`.

    No other pod fields can be customized.
    """

    tenants: tuple[str, ...] = ()  # Projects that may use the template, including their subprojects; empty = all.
    node_selector: dict[str, str] = {}  # Labels that the node must have.
    tolerate: tuple[str, ...] = ()  # Taints that the pod tolerates.
    runtime_class: str = ""
    priority_class: str = ""
    service_account: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    capabilities: tuple[str, ...] = ()  # Linux capabilities, e.g. IPC_LOCK. They apply only to programs run as root.
    user_id: int | None = None  # Overrides kubernetes.user_id.
    host_network: bool = False

    def __post_init__(self) -> None:
        errors = []
        for setting, names in (("labels", self.labels), ("annotations", self.annotations)):
            if any(name.startswith(RESERVED_PREFIX) for name in names):
                errors.append(f"{setting}: names that start with {RESERVED_PREFIX} are reserved for ffd")
        for name in self.capabilities:
            if not LINUX_CAPABILITY.fullmatch(name):
                expected = "expected a Linux capability such as IPC_LOCK (ALL and SYS_ADMIN are not allowed)"
                errors.append(f"capabilities: {expected}, got {name!r}")
        _raise_errors(errors)

    def offer(self) -> Offer:
        return Offer(self.tenants, tuple(self.node_selector.items()), self.tolerate)


class KubernetesSettings(msgspec.Struct, frozen=True, kw_only=True):
    kubeconfig: str = ""  # Path of a kubeconfig file; "" = in-cluster credentials, or else kubectl's default file.
    context: str = ""  # Kubeconfig context; "" = the current context.
    # Namespace for task pods, or e.g. `ml-{tenant}` for one per tenant; "" = the context's namespace.
    namespace: str = ""
    name: Annotated[str, msgspec.Meta(pattern="^[a-z][a-z0-9-]{0,14}$")] = "ffd"  # Prefix of all pod names.
    gang_backend: Literal["ffd", "kueue", "podgroup"] = "ffd"  # Component that starts a gang's pods together.
    queue: Annotated[str, msgspec.Meta(pattern="^[a-z0-9{}-]+$")] = "default"  # Kueue queue; may contain `{tenant}`.
    image: str = ""  # Image for tasks that do not set `image`.
    user_id: int = 1000  # UID of task containers; 0 = the image's default user.
    service_account: str = ""  # Service account of task pods; may contain `{tenant}`; "" = the namespace's default.
    pull_secrets: tuple[str, ...] = ()  # Image pull secrets for private registries.
    checkpoint_claim: str = ""  # Volume claim for $FFD_CHECKPOINT_DIR; "" = checkpoints are deleted with the pod.
    pod_tokens: bool = False  # Authenticate tasks with a projected token file instead of an environment variable.
    run_claim: str = ""  # Volume claim for every workflow's $FFD_RUN_DIR; "" = tasks have no $FFD_RUN_DIR.
    claims: tuple[str, ...] = ()  # Volume claims that workflows may mount, e.g. `datasets` or `{tenant}.*`.
    secrets: tuple[str, ...] = ()  # Secrets that workflows may use, with the same pattern syntax as `claims`.
    templates: dict[str, PodTemplate] = {}  # Pod templates that tasks can select with `template`.
    gpu_resource: str = "nvidia.com/gpu"  # Kubernetes resource name of a whole GPU.
    rdma_resource: str = "rdma/hca"  # Kubernetes resource name of an RDMA device.
    tolerate: tuple[str, ...] = ("nvidia.com/gpu",)  # Taints that every task pod tolerates.
    patience_ms: int = 120_000  # A launch fails if its pod is unschedulable or cannot pull its image for this long.
    pending_ms: int = 3_600_000  # Time limit for starting a pod, including the image pull, if no error is reported.
    lost_ms: int = 20_000  # Replicas are considered lost once their node has been unreachable for this long.
    log_streams_count: int = 500  # Maximum number of logs streamed at once. Others are read when the replica exits.

    def __post_init__(self) -> None:
        errors = []
        for name in ("namespace", "service_account", "queue"):
            rule = getattr(self, name)
            if "{" in rule and (not TENANT_NAME_PATTERN.fullmatch(rule) or len(rule.replace(TENANT, "")) > NAMED_CHARS):
                expected = (
                    "expected a name such as ml or ml-{tenant}, "
                    f"with at most {NAMED_CHARS} characters besides {{tenant}}"
                )
                errors.append(f"{name}: {expected}, got {rule!r}")
        if self.namespace == TENANT:
            errors.append(
                "namespace: {tenant} alone would let a project use a system namespace such as kube-system; "
                "add a prefix, e.g. ml-{tenant}"
            )
        for setting in ("claims", "secrets"):
            for rule in getattr(self, setting):
                if not rule or not ALLOWLIST_PATTERN.fullmatch(rule):
                    expected = "expected names such as datasets, scratch-* or {tenant}.*"
                    errors.append(f"{setting}: {expected}, got {rule!r}")
        _raise_errors(errors)


def _raise_errors(errors: list[str]) -> None:
    """Raise ValueError if there are any errors, with one error per line as the settings loader expects."""
    if errors:
        raise ValueError("\n".join(errors))
