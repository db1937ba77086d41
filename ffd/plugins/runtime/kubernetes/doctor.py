"""What `ffd doctor` says of a cluster: is it there, may ffd do what it has to, what do its nodes tell of themselves.

Only asks. Called through the runtime's `checks`.
"""

from __future__ import annotations

import msgspec

from ffd.core.model import NOTHING_USED, AttemptId
from ffd.errors import FfdError, PluginError
from ffd.plugins.ports import Finding
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.api_errors import meaning_of
from ffd.plugins.runtime.kubernetes.gang import BACKENDS
from ffd.plugins.runtime.kubernetes.kubeconfig import find_access
from ffd.plugins.runtime.kubernetes.nodes import LEVELS, node_of
from ffd.plugins.runtime.kubernetes.objects import KubeNode, Pod
from ffd.plugins.runtime.kubernetes.pod_client import API, Pods, collection
from ffd.plugins.runtime.kubernetes.pod_spec import barred
from ffd.plugins.runtime.kubernetes.pod_tokens import PodTokens
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.tenant_policy import TENANT, filled

REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
NAMESPACE = "ffd"  # that config/kubernetes makes
HINT = "kubectl apply -k config/kubernetes"
# verb, resource (and its API group, as in `workloads.kueue.x-k8s.io`): in the namespace of the pods
RIGHTS = (
    *[(verb, "pods") for verb in ("create", "get", "list", "watch", "patch", "delete")],
    ("get", "pods/log"), ("create", "services"),
)  # fmt: skip
CLUSTER_RIGHTS = (("list", "nodes"), ("watch", "nodes"))
WISHES = (("list", "pods"), ("watch", "pods"))  # in all namespaces: with less, it works where ours have only one
TENANTS_COUNT = 200  # whose namespaces are looked at


class Version(msgspec.Struct, rename="camel"):
    git_version: str = ""


class Verdict(msgspec.Struct, frozen=True):
    allowed: bool = False


class Review(msgspec.Struct):
    status: Verdict = Verdict()


class NodeList(msgspec.Struct):
    items: list[KubeNode]


async def check_cluster(settings: KubernetesSettings, projects: tuple[str, ...] = ()) -> list[Finding]:
    """The first that fails is the last one said. `projects`: that the daemon knows, for the namespaces they need."""
    try:
        access = await find_access(settings.kubeconfig, settings.context)
    except FfdError as error:
        return [Finding("cluster", "fail", error.message, error.hint)]
    api = Api(access)
    pods = Pods(api, settings, access.namespace)
    try:
        version = (await api.call("GET", "/version", Version)).git_version
        found = [Finding("cluster", "ok", f"Kubernetes {version} at {access.server}, namespace {pods.rule}")]
        spaces = (pods.namespace,) if pods.namespace else _spaces(pods, projects)
        found.append(await (_rights(api, settings, *spaces) if pods.namespace else _tenants(api, settings, spaces)))
        if found[-1].verdict != "fail":
            for namespace in spaces:
                checks = await BACKENDS[settings.gang_backend].check(api, settings, namespace)
                found += [one for one in checks if pods.namespace or one.verdict != "ok"]
            found += await _refused(api, settings, pods, projects)
            found += await _sdk(api, spaces)
            found += await _tokens(api) if settings.pod_tokens else []
            found += await _nodes(api, settings)
        return found
    except FfdError as error:
        return [Finding("cluster", "fail", error.message, error.hint)]
    except Refused as error:
        return [Finding("cluster", "fail", error.message, HINT)]
    finally:
        await api.close()


async def _rights(api: Api, settings: KubernetesSettings, namespace: str) -> Finding:
    backend = BACKENDS[settings.gang_backend]
    missing = [right for right in RIGHTS if not await _may(api, *right, namespace)]
    missing += [right for right in CLUSTER_RIGHTS if not await _may(api, *right, "")]
    if missing:
        other = f", with the namespace {namespace} in its kustomization.yaml" if namespace != NAMESPACE else ""
        return Finding("rights", "fail", f"may not {_said(missing)}", HINT + other)
    missing = [right for right in backend.rights if not await _may(api, *right, namespace)]
    missing += [right for right in backend.cluster_rights if not await _may(api, *right, "")]
    if missing:
        return Finding("rights", "fail", f"may not {_said(missing)}", f"kubectl apply -k {backend.component}")
    wishes = [right for right in WISHES if not await _may(api, *right, "")]
    if wishes:
        detail = f"may not {_said(wishes)} of others: what they take is found out by being refused"
        return Finding("rights", "warn", detail, HINT)
    return Finding("rights", "ok", "all that ffd needs")


def _spaces(pods: Pods, projects: tuple[str, ...]) -> tuple[str, ...]:
    """The namespaces that tenants need. Projects that have others below them have no workflows, as a rule."""
    outer = {project.rpartition("/")[0] for project in projects}
    return tuple(pods.namespace_of(project) for project in projects if project not in outer)[:TENANTS_COUNT]


async def _tenants(api: Api, settings: KubernetesSettings, spaces: tuple[str, ...]) -> Finding:
    """Where each has a namespace of its own: those that are missing, or give ffd no rights."""
    backend = BACKENDS[settings.gang_backend]
    everywhere = (*CLUSTER_RIGHTS, *WISHES, *backend.cluster_rights)
    missing = [right for right in everywhere if not await _may(api, *right, "")]
    if missing:
        return Finding("rights", "fail", f"may not {_said(missing)}", HINT)
    there = (*RIGHTS, *backend.rights)
    closed = [namespace for namespace in spaces if not all([await _may(api, *right, namespace) for right in there])]
    if closed:
        detail = f"tasks cannot start in {', '.join(closed)}: there is no such namespace, or ffd lacks rights there"
        return Finding("rights", "warn", detail, "config/kubernetes/tenant makes a namespace with these rights")
    if not spaces:
        unseen = "with a daemon running, the namespaces of its tenants are looked at, too"
        return Finding("rights", "ok", f"all that ffd needs; {unseen}")
    where = "the namespace of one tenant" if len(spaces) == 1 else f"{len(spaces)} namespaces of tenants"
    return Finding("rights", "ok", f"all that ffd needs, in {where}")


async def _refused(api: Api, settings: KubernetesSettings, pods: Pods, projects: tuple[str, ...]) -> list[Finding]:
    """Would pods as those of tasks be taken? The API server says so and makes none. It knows what no right tells: a
    service account that is not there, a namespace that lets nobody be root."""
    wanted = {(pods.namespace_of(project), filled(settings.service_account, project)) for project in projects}
    if pods.namespace and TENANT not in settings.service_account:
        wanted = {(pods.namespace, settings.service_account)}
    found = []
    for namespace, account in sorted(wanted)[:TENANTS_COUNT]:
        pod = barred(settings, (AttemptId(0, "doctor", 0, 1), 0), "stopped")
        pod["spec"]["serviceAccountName"] = account
        try:
            await api.call("POST", f"{collection(API, namespace, 'pods')}?dryRun=All", Pod, pod)
        except Refused as error:
            if isinstance(meaning_of(error), Refused):  # else it is a quota that is used up, or a right: see `rights`
                found.append(Finding("pods", "warn", f"tasks cannot start in {namespace}: {error.message}"))
    return found


async def _sdk(api: Api, spaces: tuple[str, ...]) -> list[Finding]:
    """A namespace that takes no pods at all is reported under `rights`."""
    without = [
        namespace
        for namespace in spaces
        if not await _may(api, "create", "configmaps", namespace) and await _may(api, "create", "pods", namespace)
    ]
    detail = f"may not create configmaps in {', '.join(without)}: `call` and `import ffd` need ffd in the image there"
    hint = "apply config/kubernetes again, and its folder `tenant` for each tenant's namespace"
    return [Finding("sdk", "warn", detail, hint)] if without else []


def _said(rights: list[tuple[str, str]]) -> str:
    return ", ".join(f"{verb} {resource}" for verb, resource in rights)


async def _may(api: Api, verb: str, resource: str, namespace: str) -> bool:
    kind, _, part = resource.partition("/")
    kind, _, group = kind.partition(".")
    asked = {"verb": verb, "group": group, "resource": kind, "subresource": part, "namespace": namespace}
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectAccessReview",
        "spec": {"resourceAttributes": asked},
    }
    return (await api.call("POST", REVIEWS, Review, review)).status.allowed


async def _tokens(api: Api) -> list[Finding]:
    try:
        await PodTokens(api).load()
    except PluginError as error:
        return [Finding("pod-tokens", "fail", error.message, error.hint)]
    return [Finding("pod-tokens", "ok", "tokens of pods can be checked")]


async def _nodes(api: Api, settings: KubernetesSettings) -> list[Finding]:
    there = (await api.call("GET", "/api/v1/nodes", NodeList)).items
    nodes = [node_of(node, NOTHING_USED, settings) for node in there]
    free = [node for node in nodes if not node.taints]
    if not free:
        hint = "kubernetes.tolerate names taints that keep no pod away"
        return [Finding("nodes", "fail", f"{len(nodes)}, and no pod may go to any of them", hint)]
    found = [
        Finding("nodes", "ok", f"{len(free)} of {len(nodes)} take pods, with {sum(n.gpu_count for n in free)} GPUs")
    ]
    unnamed = sum(node.gpu_count > 0 and not node.gpu_type for node in free)
    if unnamed:
        hint = "GPU feature discovery sets nvidia.com/gpu.product and .memory"
        detail = f"{unnamed} of {len(free)} nodes do not say which GPUs they have"
        found.append(Finding("gpu-labels", "warn", detail, hint))
    levels = [level for level in LEVELS if all(level in node.labels for node in free)]
    said = f"nodes are labelled with {', '.join(levels)}" if levels else f"no label says {' or '.join(LEVELS)}"
    found.append(Finding("topology", "ok", said))
    return found
