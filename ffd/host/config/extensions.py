"""Discover plugins and their settings through package entry points.

In a source tree that is not installed, the entry points are read from pyproject.toml.
"""

import importlib
import os
import sys
import tomllib
from contextlib import suppress
from functools import cache, lru_cache
from importlib.metadata import EntryPoint, entry_points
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
    for point in _installed_entry_points(group):
        if installed.setdefault(point.name, point.value) != point.value:
            raise PluginError(
                f"two packages define the {group} plugin {point.name!r}: {installed[point.name]} and {point.value}",
                hint="uninstall one of the packages, or rename its entry point",
            )
    return {**_source_tree_entry_points().get(group, {}), **installed}


def load(place: str) -> Any:
    """Import and return the object at "module:attribute". Raises ImportError or AttributeError."""
    module, _, attribute = place.partition(":")
    return getattr(importlib.import_module(module), attribute)


def _installed_entry_points(group: str) -> list[EntryPoint]:
    """Return the entry points of a group. Read the packages' metadata again only if the import path has changed."""
    modified = []
    for directory in sys.path:
        with suppress(OSError):
            modified.append((directory, os.stat(directory or ".").st_mtime_ns))
    return list(_read_entry_points(tuple(modified)).select(group=group))


@lru_cache(maxsize=1)
def _read_entry_points(cache_key: object) -> Any:
    return entry_points()


@cache
def _source_tree_entry_points() -> dict[str, dict[str, str]]:
    path = Path(__file__).parents[3] / "pyproject.toml"
    try:
        project = tomllib.loads(path.read_text(encoding="utf-8")).get("project", {})
    except OSError, tomllib.TOMLDecodeError:
        return {}
    if project.get("name") != DISTRIBUTION:
        return {}
    groups: dict[str, dict[str, str]] = project.get("entry-points", {})
    return groups
