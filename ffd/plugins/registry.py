"""The registry: names of plugins -> plugins, through entry points (`ffd.store`, `ffd.runtime`, `ffd.logs`, `ffd.auth`).

A plugin is a class; its constructor says by parameter name what it wants of what the daemon offers (`make`). Called by
`daemon.bootstrap`. Never here: what a plugin does, or where entry points are found (`ffd.extensions`).
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from ffd import extensions
from ffd.core.text import did_you_mean
from ffd.errors import WrongSettings

KINDS = ("store", "runtime", "logs", "auth")


def names(kind: str) -> list[str]:
    """All plugins of a kind, sorted."""
    return sorted(extensions.places(f"ffd.{kind}"))


def find(kind: str, name: str) -> Any:
    """The plugin's class. PluginError: unknown (with near names), or it cannot be imported."""
    found = extensions.places(f"ffd.{kind}")
    if "://" in name or "=" in name:  # not repeated: it may hold a password
        hint = f"known: {', '.join(sorted(found))}; the address of a database goes into postgres.dsn"
        raise WrongSettings(f"expected the name of a {kind}, got an address", hint=hint, field=f"daemon.{kind}")
    if name not in found:
        hint = did_you_mean(name, found) or f"known: {', '.join(sorted(found))}"
        raise WrongSettings(f"there is no {kind} plugin {name!r}", hint=hint, field=f"daemon.{kind}")
    try:
        return extensions.load(found[name])
    except (ImportError, AttributeError) as error:
        raise WrongSettings(f"the {kind} plugin {name!r} cannot be loaded: {error}", field=f"daemon.{kind}") from error


def make(kind: str, name: str, offered: Mapping[str, Any]) -> Any:
    """An instance, given those of `offered` that its constructor names. PluginError when it wants something else."""
    plugin = find(kind, name)
    wanted = inspect.signature(plugin).parameters.values()
    given = {}
    for parameter in wanted:
        if parameter.name in offered:
            given[parameter.name] = offered[parameter.name]
        elif parameter.default is parameter.empty and parameter.kind not in (
            parameter.VAR_POSITIONAL,
            parameter.VAR_KEYWORD,
        ):
            raise WrongSettings(
                f"the {kind} plugin {name!r} asks for {parameter.name!r}, which no daemon offers",
                hint=f"offered: {', '.join(offered)}",
            )
    return plugin(**given)
