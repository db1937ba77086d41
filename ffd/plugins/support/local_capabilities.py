"""The local runtime's capabilities. A dry run without a daemon needs them, but must not pay for loading the runtime."""

from ffd.plugins.ports import Capabilities


def local_capabilities(secrets: tuple[str, ...]) -> Capabilities:
    """Return the features that the local runtime supports, given the setting `local.secrets`."""
    return Capabilities(
        is_of_one_machine=True,
        secrets=secrets,
        stages_tasks=True,
        delivers_secrets=True,
        runs_gang_roles=True,
        inherits_env=True,
    )
