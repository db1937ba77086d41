"""Discover plugins and their settings through package entry points.

In a source tree that is not installed, the entry points are read from pyproject.toml.
"""

from __future__ import annotations

import importlib
import tomllib
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any

from ffd.errors import PluginError

DISTRIBUTION = "flowforge-daemon"


def places(group: str) -> dict[str, str]:
    """Return the package entry points in `group`, e.g. `ffd.settings`, as {name: "module:attribute"}.

    If both an installed package and the source tree's pyproject.toml define a name, the installed package wins. Raises
    `PluginError` if installed packages disagree about a name, because the winner would depend on the path order.
    """
    installed: dict[str, str] = {}
    for point in entry_points(group=group):
        if installed.setdefault(point.name, point.value) != point.value:
            raise PluginError(
                f"two packages define the {group} plugin {point.name!r}: {installed[point.name]} and {point.value}",
                hint="uninstall one of the packages, or rename its entry point",
            )
    return {**_source_tree_entry_points(group), **installed}


def load(place: str) -> Any:
    """Import and return the object at "module:attribute". Raises ImportError or AttributeError."""
    module, _, attribute = place.partition(":")
    return getattr(importlib.import_module(module), attribute)


def _source_tree_entry_points(group: str) -> dict[str, str]:
    path = Path(__file__).parents[1] / "pyproject.toml"
    try:
        project = tomllib.loads(path.read_text(encoding="utf-8")).get("project", {})
    except (OSError, tomllib.TOMLDecodeError):
        return {}
    if project.get("name") != DISTRIBUTION:
        return {}
    targets: dict[str, str] = project.get("entry-points", {}).get(group, {})
    return targets
