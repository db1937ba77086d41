"""Read and edit a `pylock.toml` (PEP 751) as uv writes it, for the lock file of a task's Python environment.

The lock is hashed, so an edit must keep its formatting. A `Package` is therefore the text of its table:

[[packages]]
name = "numpy"
version = "2.2.1"
index = "https://pypi.org/simple"
wheels = [{ url = "https://files.example.com/numpy-2.2.1-....whl", hashes = { sha256 = "9f2c..." } }]

[[packages]]
name = "parser"
directory = { path = "libs/parser" }
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

PREAMBLE = 'lock-version = "1.0"\ncreated-by = "ffd"\n'
_TABLE = "[[packages]]\n"
_STRING = r"""("(?:[^"\\\n]|\\.)*"|'[^'\n]*')"""
_LOCATION = re.compile(rf"(?<=[{{,] )(url|path) = {_STRING}")
_URL = re.compile(rf"((?<=[{{,] )url = |^index = ){_STRING}", re.MULTILINE)
_FILE = re.compile(r'\{ (?:[^{}"]|"[^"\n]*")*hashes = \{([^{}]*)\} \}')
_WHEELS = re.compile(r"^wheels = \[(?:.*|\n(?: .*\n)*)\]\n", re.MULTILINE)
_SDIST = re.compile(r"^sdist = .*\n", re.MULTILINE)


class Package(NamedTuple):
    text: str

    def field(self, key: str) -> str:
        """Return a string such as the `name`, `version`, `marker` or `index`, or "" if the package has none."""
        match = re.search(rf"^{key} = {_STRING}", self.text, re.MULTILINE)
        return _decoded(match[1]) if match else ""

    def has(self, key: str) -> bool:
        return re.search(rf"^{key} = ", self.text, re.MULTILINE) is not None

    def locations(self) -> list[str]:
        """Return the URL or path of each of the package's files, or of its directory or repository."""
        return [_decoded(value) for _, value in _LOCATION.findall(self.text)]

    def moved(self, move: Callable[[str], str]) -> Package:
        """Return the package with `move` applied to each location."""

        def replace(match: re.Match[str]) -> str:
            location = move(_decoded(match[2]))
            return f"{'url' if '://' in location else 'path'} = {json.dumps(location, ensure_ascii=False)}"

        return Package(_LOCATION.sub(replace, self.text))

    def with_urls(self, change: Callable[[str], str]) -> Package:
        """Return the package with `change` applied to the URLs of its files and of its index."""
        text = _URL.sub(lambda url: url[1] + json.dumps(change(_decoded(url[2])), ensure_ascii=False), self.text)
        return Package(text)

    def with_index(self, url: str) -> Package:
        name, _, rest = self.text.partition("\n")
        return Package(f"{name}\nindex = {json.dumps(url, ensure_ascii=False)}\n{rest}") if url else self

    def with_only(self, hashes: Collection[str]) -> Package | None:
        """Return the package with only the files that have one of these hashes, or None if no file has."""

        def allowed(text: str) -> list[str]:
            files = _FILE.finditer(text)
            return [file[0] for file in files if any(each in hashes for each in re.findall(r'"(\w+)"', file[1]))]

        def wheels(match: re.Match[str]) -> str:
            lines = "".join(f"    {file},\n" for file in allowed(match[0]))
            return f"wheels = [\n{lines}]\n" if lines else ""

        if not allowed(self.text):
            return None
        return Package(_SDIST.sub(lambda match: match[0] if allowed(match[0]) else "", _WHEELS.sub(wheels, self.text)))


def is_pylock(lock: str) -> bool:
    return "\nlock-version = " in lock


def parse(text: str) -> list[Package]:
    return [Package(f"{table.strip()}\n") for table in text.split(f"\n{_TABLE}")[1:]]


def render(packages: Iterable[Package]) -> str:
    return PREAMBLE + ("".join(f"\n{_TABLE}{package.text}" for package in packages) or "packages = []\n")


def file_name(location: str) -> str:
    return unquote(urlsplit(location).path.rpartition("/")[2])


def _decoded(string: str) -> str:
    return string[1:-1] if string.startswith("'") else str(json.loads(string))
