"""Look up plugins by name and instantiate them.

A plugin is a class registered in the entry point group `ffd.store`, `ffd.runtime`, `ffd.logs` or `ffd.auth`. Its
constructor arguments are injected by parameter name.
"""

import inspect
from annotationlib import Format
from collections.abc import Mapping
from typing import Any

from ffd.core.text import did_you_mean
from ffd.errors import WrongSettings
from ffd.host.config import extensions
from ffd.host.installation import bundle_dir


def names(kind: str) -> list[str]:
    """Return the sorted names of all installed plugins of one kind, such as "store" or "runtime"."""
    return sorted(extensions.places(f"ffd.{kind}"))


def find(kind: str, name: str) -> Any:
    """Import and return a plugin's class. Raise WrongSettings if the name is unknown or the import fails."""
    targets = extensions.places(f"ffd.{kind}")
    if "://" in name or "=" in name:  # Do not echo the value, because it may contain a password.
        hint = f"available plugins: {', '.join(sorted(targets))}; put a database address in postgres.dsn"
        raise WrongSettings(f"expected the name of a {kind} plugin, got an address", hint=hint, field=f"daemon.{kind}")
    if name not in targets:
        hint = did_you_mean(name, targets) or f"available plugins: {', '.join(sorted(targets))}"
        if bundle_dir():
            hint += "; the single executable cannot load third-party plugins, so install ffd with pip to use one"
        raise WrongSettings(f"unknown {kind} plugin {name!r}", hint=hint, field=f"daemon.{kind}")
    try:
        return extensions.load(targets[name])
    except (ImportError, AttributeError) as error:
        raise WrongSettings(f"the {kind} plugin {name!r} cannot be loaded: {error}", field=f"daemon.{kind}") from error


def make(kind: str, name: str, offered: Mapping[str, Any]) -> Any:
    """Create the plugin `name` of the type `kind`, e.g. the "sqlite" plugin of the type "store".

    `offered` holds all available constructor arguments by name. The plugin receives only those that its constructor
    declares. Raises WrongSettings if the constructor requires an argument that is not offered.
    """
    plugin = find(kind, name)
    # An annotation may name something that is imported only for type checkers, so it must not be evaluated.
    parameters = inspect.signature(plugin, annotation_format=Format.STRING).parameters.values()
    arguments = {}
    for parameter in parameters:
        if parameter.name in offered:
            arguments[parameter.name] = offered[parameter.name]
        elif parameter.default is parameter.empty and parameter.kind not in (
            parameter.VAR_POSITIONAL,
            parameter.VAR_KEYWORD,
        ):
            raise WrongSettings(
                f"the {kind} plugin {name!r} requires the unknown constructor argument {parameter.name!r}",
                hint=f"available arguments: {', '.join(offered)}",
            )
    return plugin(**arguments)
