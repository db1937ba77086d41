"""Build runtime settings and pod requests."""

from typing import Any

from ffd.core.spec import Resources, Spec, Task
from ffd.host.config.settings import load
from ffd.plugins.runtime.kubernetes.runtime import KubernetesRuntime
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.support import tenant_policy

GIB = 1 << 30


def settings_of(text: str) -> KubernetesSettings:
    table = f'[kubernetes]\nimage = "x"\nsidecar_image = "ffd"\n{text}'
    settings: KubernetesSettings = load(table, "x.toml").plugins["kubernetes"]
    return settings


def request_of(settings: KubernetesSettings, **fields: Any) -> Resources:
    """Return the resource request that is stored when a task is submitted in project `team`."""
    capabilities = KubernetesRuntime.capabilities(settings)
    spec = tenant_policy.with_templates(Spec("x", (Task("t", "command", **fields),)), capabilities)
    return tenant_policy.with_adjusted_resources(spec, "team", capabilities).tasks[0].resources
