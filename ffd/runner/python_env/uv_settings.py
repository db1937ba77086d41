"""Read the few parts of `pyproject.toml` and `uv.toml` that tell which other files uv will read.

These functions may find too much, and never decide what is installed. If uv's result has a local package that they
missed, `locking` refuses the requirements. Invalid files and values are skipped: uv reports them if it needs them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from ffd.portable.toml import parse_toml

# The keys of `[tool.uv]` that do not configure `uv pip`. uv reads `sources` and `workspace` with the dependencies.
PROJECT_KEYS = frozenset({
    "build-backend", "cache-keys", "conflicts", "default-groups", "dependency-groups", "dev-dependencies", "managed",
    "package", "sources", "workspace",
})  # fmt: skip
_LOCATION_KEY = re.compile(r"\b(?:path|url|find-links)$")  # also `index-url` and `extra-index-url`
_ABSOLUTE_REQUIREMENT = re.compile(r"@\s*file:///(?!\$)")
_DIRECT_PATH = re.compile(r"""@\s*(?:(?:file:/*)?(?:\$\{PROJECT_ROOT\}|\{root:uri\})/|file:(?!/)|(?=\.))([^\s"';#]+)""")

# The tables in `[tool]` that tell a build backend which files to package.
_BUILD_TABLE = re.compile(r"(?:hatch\.(?:build|version)|maturin|pdm|poetry|scikit-build|setuptools)\.")
_POETRY_DEPENDENCIES = re.compile(r"poetry\.(?:dependencies|dev-dependencies|group|source)\.")
_COMMENT = re.compile(r"""("[^"\n]*"|'[^'\n]*')|#.*""")  # in setup.py or setup.cfg; group 1 is a string to keep
_PARENT_PATH = re.compile(r"""(?<![\w./])\.\./[^\s"',;*\]}]*""")
_DOCUMENT = re.compile(r"/(?:README|LICEN[CS]E|CHANGELOG)[^/]*$")


class UvSettings:
    """The uv settings in one `pyproject.toml`, or in one `uv.toml` if `is_uv_toml`.

    Attributes:
        error: Why the file is not valid TOML, or "".
        name: The name of the project, or "".
        configures_pip: Whether a setting, such as an index or a constraint, may change what `uv pip` installs.
        has_default_index: Whether the settings replace PyPI.
        requires_hashes: Whether every requirement must have a `--hash` option.
        locations: The paths and URLs of sources and indexes.
        has_absolute_source: Whether a package comes from an absolute path.
        members: The glob patterns of the workspace's members.
        workspace_sources: The dependencies that come from the workspace.
    """

    def __init__(self, text: str, is_uv_toml: bool = False) -> None:
        document, self.error = read_toml(text)
        own = document if is_uv_toml else table_at(document, "tool.uv")
        entries = list(toml_entries(own))
        strings = [(keys[-1], value) for keys, value in entries if isinstance(value, str)]
        enabled = {keys[-1] for keys, value in entries if value is True}
        self.name = str(table_at(document, "project").get("name", ""))
        self.configures_pip = any(keys[0] not in PROJECT_KEYS for keys, _ in entries)
        if self.error:  # Let uv see the file. Otherwise a typo would silently replace a private index with PyPI.
            self.configures_pip = is_uv_toml or "tool.uv" in text
        self.has_default_index = bool(enabled & {"default", "no-index"}) or "index-url" in dict(strings)
        self.requires_hashes = "require-hashes" in enabled
        self.locations = [value for key, value in strings if _LOCATION_KEY.search(key)]
        self.has_absolute_source = any(
            (key == "path" and value.startswith("/")) or _ABSOLUTE_REQUIREMENT.search(value) for key, value in strings
        )
        self.members = [value for key, value in strings if key == "members"]
        sources = toml_entries(table_at(own, "sources"))
        self.workspace_sources = [keys[0] for keys, value in sources if keys[-1] == "workspace" and value is True]


def direct_paths(text: str) -> list[str]:
    """Return the relative paths in requirements such as `lib @ file:libs/lib`, anywhere in `text`."""
    return _DIRECT_PATH.findall(text)


def build_paths(name: str, text: str) -> list[str]:
    """Return the paths such as `../common` that a package's metadata file `name` may tell its build to read.

    Documents are left out, because they do not change what the package does.
    """
    if name == "pyproject.toml":
        text = "\n".join(
            f"{keys[-1]} {value}"  # In Hatch's `force-include`, the key is the path.
            for keys, value in toml_entries(table_at(read_toml(text)[0], "tool"))
            if _BUILD_TABLE.match(dotted := ".".join(keys)) and not _POETRY_DEPENDENCIES.match(dotted)
        )
    else:
        text = _COMMENT.sub(lambda match: match[1] or "", text)
    return [path for path in _PARENT_PATH.findall(text) if not _DOCUMENT.search(path)]


def read_toml(text: str) -> tuple[dict[str, Any], str]:
    """Return a document's tables and "", or no tables and the syntax error."""
    try:
        return parse_toml(text), ""
    except ValueError as error:
        return {}, str(error)


def table_at(table: dict[str, Any], dotted_key: str) -> dict[str, Any]:
    """Return a nested table such as `tool.uv`, or an empty one if it is missing or has another type."""
    for key in dotted_key.split("."):
        table = table[key] if isinstance(table.get(key), dict) else {}
    return table


def toml_entries(table: dict[str, Any]) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield each scalar and empty array with its keys. `a = [{b = 1}]` gives `(("a", "b"), 1)`."""
    pending: list[tuple[tuple[str, ...], Any]] = [((), table)]
    while pending:
        keys, value = pending.pop()
        if isinstance(value, dict):
            pending += [((*keys, key), each) for key, each in reversed(value.items())]
        elif isinstance(value, list) and value:
            pending += [(keys, each) for each in reversed(value)]
        else:
            yield keys, value
