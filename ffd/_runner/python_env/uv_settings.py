"""Read the few parts of `pyproject.toml` and `uv.toml` that tell which other files uv will read.

The SDK has no TOML parser, so these functions search the text and may find too much. They never decide what is
installed. If uv's result has a local package that they missed, `locking` refuses the requirements.
"""

from __future__ import annotations

import re

# The keys of `[tool.uv]` that do not configure `uv pip`. uv reads `sources` and `workspace` with the dependencies.
PROJECT_KEYS = frozenset({
    "build-backend", "cache-keys", "conflicts", "default-groups", "dependency-groups", "dev-dependencies", "managed",
    "package", "sources", "workspace",
})  # fmt: skip
_TABLE = re.compile(r"^[ \t]*\[\[?([\w.\"' -]+)\]\]?[ \t]*(?:#.*)?$", re.MULTILINE)
_KEY = re.compile(r"""^[ \t]*([\w."' -]+?)[ \t]*=""", re.MULTILINE)
_STRING = re.compile(r""""([^"\n]*)"|'([^'\n]*)'""")
_COMMENT = re.compile(rf"({_STRING.pattern})|#.*")
_VALUE = r"""["']?\s*=\s*(\[[^]]*\]|"[^"\n]*"|'[^'\n]*')"""
_LOCATION = re.compile(rf"\b(?:path|url|find-links){_VALUE}")
_ABSOLUTE_SOURCE = re.compile(r"""\bpath["']?\s*=\s*["']/|@\s*file:///(?!\$)""")
_MEMBERS = re.compile(rf"\bmembers{_VALUE}")
_OWN_INDEX = re.compile(r"\b(?:default|no-index)\s*=\s*true|(?<![\w-])index-url\s*=")
_REQUIRE_HASHES = re.compile(r"""(?<![\w-])require-hashes["']?\s*=\s*true""")
_DIRECT_PATH = re.compile(r"""@\s*(?:(?:file:/*)?(?:\$\{PROJECT_ROOT\}|\{root:uri\})/|file:(?!/)|(?=\.))([^\s"';#]+)""")

# The tables of `pyproject.toml` that tell a build backend which files to package.
_BUILD_TABLE = re.compile(r"tool\.(?:poetry|(?:hatch\.(?:build|version)|maturin|pdm|scikit-build|setuptools)(?:\..*)?)")
_PARENT_PATH = re.compile(r"""(?<![\w./])\.\./[^\s"',;*\]}]*""")
_DOCUMENT = re.compile(r"/(?:README|LICEN[CS]E|CHANGELOG)[^/]*$")


class UvSettings:
    """The uv settings in one `pyproject.toml`, or in one `uv.toml` if `is_uv_toml`.

    Attributes:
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
        entries = toml_entries(text, "tool.uv" if is_uv_toml else "")
        own = [(key.split(".")[2:], entry) for key, entry in entries if f"{key}.".startswith("tool.uv.")]
        whole = "\n".join(entry for _, entry in own)
        self.name = next((name for key, entry in entries if key == "project.name" for name in toml_strings(entry)), "")
        self.configures_pip = any(not key or key[0] not in PROJECT_KEYS for key, _ in own)
        self.has_default_index = _OWN_INDEX.search(whole) is not None
        self.requires_hashes = _REQUIRE_HASHES.search(whole) is not None
        self.locations = [location for value in _LOCATION.findall(whole) for location in toml_strings(value)]
        self.has_absolute_source = _ABSOLUTE_SOURCE.search(whole) is not None
        self.members = [pattern for value in _MEMBERS.findall(whole) for pattern in toml_strings(value)]
        self.workspace_sources: list[str] = []
        for key, entry in own:
            if key[:1] == ["sources"] and re.search(r"\bworkspace\s*=\s*true", entry):
                self.workspace_sources += key[1:2] or re.findall(r"""([\w.-]+)["']?\s*=\s*[{\[]""", entry)
                self.workspace_sources += [".".join(key[1:])] if len(key) > 2 else []  # a name with dots


def direct_paths(text: str) -> list[str]:
    """Return the relative paths in requirements such as `lib @ file:libs/lib`, anywhere in `text`."""
    return _DIRECT_PATH.findall(text)


def build_paths(name: str, text: str) -> list[str]:
    """Return the paths such as `../common` that a package's metadata file `name` may tell its build to read.

    Documents are left out, because they do not change what the package does.
    """
    text = _COMMENT.sub(lambda match: match[1] or "", text.replace("\r", ""))
    if name == "pyproject.toml":
        tables = _TABLE.split(text)[1:]
        text = "\n".join(body for table, body in zip(tables[::2], tables[1::2]) if _BUILD_TABLE.fullmatch(table))
    return [path for path in _PARENT_PATH.findall(text) if not _DOCUMENT.search(path)]


def toml_entries(text: str, prefix: str) -> list[tuple[str, str]]:
    """Split a TOML file into its `key = value` entries. Return the full dotted key and the text of each."""
    tables, entries = ["", *_TABLE.split(_COMMENT.sub(lambda match: match[1] or "", text.replace("\r", "")))], []
    for table, body in zip(tables[::2], tables[1::2]):
        parts = _KEY.split(body)
        for key, value in zip(parts[1::2], parts[2::2]):
            entries.append((re.sub(r"""["' ]""", "", ".".join(filter(None, (prefix, table, key)))), f"{key} ={value}"))
    return entries


def toml_strings(text: str) -> list[str]:
    return [double or single for double, single in _STRING.findall(text)]
