"""What a project may use of the cluster, where the operator says it by tenant. Pure.

    {tenant}      in a setting stands for the project that a workflow belongs to, as a name that Kubernetes takes:
                  `research/llm` is `research--llm`. No two projects have the same one.

Asked when a workflow is submitted (`api.submission`), and by runtimes when they start it: what was allowed then may not
be any more.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from ffd.core.spec import Spec, Task
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities, Offer, is_within

TENANT = "{tenant}"
TENANT_CHARS = 40  # at most, of 63 that a name may have
DIGEST_CHARS = 16
_LEVEL = "[a-z0-9]+(-[a-z0-9]+)*"
PLAIN = re.compile(f"{_LEVEL}(/{_LEVEL})*")
HINT = "the operator of the daemon says in its settings who may use what"


def tenant_name(project: str) -> str:
    """Levels are joined by `--`, which no level of a plain path has in it. Any other path, or a long one, ends in
    `---` and a digest."""
    name = project.replace("/", "--")
    if PLAIN.fullmatch(project) and len(name) <= TENANT_CHARS:
        return name
    readable = re.sub("[^a-z0-9]+", "-", project.lower())[: TENANT_CHARS - DIGEST_CHARS - 3].strip("-")
    return f"{readable}---{sha256(project.encode()).hexdigest()[:DIGEST_CHARS]}"


def filled(rule: str, project: str) -> str:
    """What a setting with {tenant} says for this project."""
    return rule.replace(TENANT, tenant_name(project)) if TENANT in rule else rule


def with_templates(spec: Spec, capabilities: Capabilities) -> Spec:
    """The same one if no task names a template that says where it may run: the scheduler must know."""
    if not any(task.template for task in spec.tasks + spec.finally_tasks):
        return spec
    offers = capabilities.templates or {}
    return replace(
        spec,
        tasks=tuple(_placed(task, offers.get(task.template)) for task in spec.tasks),
        finally_tasks=tuple(_placed(task, offers.get(task.template)) for task in spec.finally_tasks),
    )


def _placed(task: Task, offer: Offer | None) -> Task:
    if offer is None or not (offer.node_labels or offer.tolerate):
        return task
    own = task.resources
    labels, taints = {*own.node_labels, *offer.node_labels}, {*own.tolerate, *offer.tolerate}
    asked = replace(own, node_labels=tuple(sorted(labels)), tolerate=tuple(sorted(taints)))
    return replace(task, resources=asked)


class RequestedResources(msgspec.Struct, frozen=True):
    """What a document names that the operator decides about. Found once: documents may be large."""

    claims: frozenset[str]
    secrets: frozenset[str]  # as NAME/KEY
    templates: frozenset[str]


def asked(spec: Spec) -> RequestedResources:
    tasks = spec.tasks + spec.finally_tasks
    claims = {volume.claim for task in tasks for volume in task.volumes}
    secrets = {secret for task in tasks for secret in task.secrets.values()}
    templates = {task.template for task in tasks if task.template}
    return RequestedResources(frozenset(claims), frozenset(secrets), frozenset(templates))


def check(asked: RequestedResources, project: str, capabilities: Capabilities) -> None:
    """Refusal (forbidden): it names what the project may not use."""
    if capabilities.claims is not None:
        check_claims(sorted(asked.claims), project, capabilities.claims)
    if capabilities.secrets is not None:
        check_secrets(sorted(asked.secrets), project, capabilities.secrets)
    if capabilities.templates is not None:
        for name in sorted(asked.templates):
            check_template(name, project, capabilities.templates)


def check_template(name: str, project: str, offers: Mapping[str, Offer]) -> None:
    """One that the project may not use does not exist for it."""
    usable = [
        one
        for one, offer in offers.items()
        if not offer.tenants or any(is_within(project, f"{tenant}/") for tenant in offer.tenants)
    ]
    if name not in usable:
        there = f"there are {', '.join(sorted(usable))}" if usable else "there is none"
        message = f"there is no template {name} for the project {project}: {there}"
        raise Refusal(message, code="forbidden", field="template", hint=HINT)


def check_claims(claims: Iterable[str], project: str, allowed: tuple[str, ...]) -> None:
    _check_names("volume claim", claims, project, allowed, "volumes")


def check_secrets(secrets: Iterable[str], project: str, allowed: tuple[str, ...]) -> None:
    """`secrets`: as NAME/KEY."""
    _check_names("secret", {secret.partition("/")[0] for secret in secrets}, project, allowed, "secrets")


def _check_names(what: str, names: Iterable[str], project: str, allowed: tuple[str, ...], field: str) -> None:
    """`allowed`: names; `*` at the end stands for whatever follows."""
    rules = [filled(rule, project) for rule in allowed]
    for name in names:
        if not any(name == rule or (rule[-1] == "*" and name.startswith(rule[:-1])) for rule in rules):
            said = f"it may use {', '.join(rules)}" if rules else "this daemon allows none"
            message = f"the project {project} may not use the {what} {name}: {said}"
            raise Refusal(message, code="forbidden", field=field, hint=HINT)
