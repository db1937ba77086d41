"""Read and merge kubeconfig files by kubectl's rules.

With `KUBECONFIG=a:b`, missing files are skipped, and the first file that sets `current-context` or defines a cluster,
user or context name wins. A relative path in an entry is relative to the file that defines the entry.
"""

import base64
import os
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import yaml

MAX_FILE_BYTES = 16 << 20
SECTIONS = {"clusters": "cluster", "users": "user", "contexts": "context"}


class InvalidKubeconfig(Exception):
    """Raised when a kubeconfig is invalid or uses a feature that ffd does not support."""


class Variable(msgspec.Struct, frozen=True):
    name: str
    value: str = ""


class Exec(msgspec.Struct, frozen=True, rename="camel"):
    """A credential plugin, which is a program that prints a token or a client certificate."""

    command: str
    api_version: str
    args: tuple[str, ...] = ()
    env: tuple[Variable, ...] = ()
    install_hint: str = ""
    provide_cluster_info: bool = False
    interactive_mode: str = ""


class Extension(msgspec.Struct, frozen=True):
    name: str
    extension: Any = None


class ClusterEntry(msgspec.Struct, frozen=True, rename="kebab"):
    server: str
    certificate_authority: str = ""
    certificate_authority_data: str = ""
    insecure_skip_tls_verify: bool = False
    tls_server_name: str = ""
    proxy_url: str = ""
    extensions: tuple[Extension, ...] = ()


class UserEntry(msgspec.Struct, frozen=True, rename="kebab"):
    token: str = ""
    token_file: str = msgspec.field(name="tokenFile", default="")
    username: str = ""
    password: str = ""
    client_certificate: str = ""
    client_certificate_data: str = ""
    client_key: str = ""
    client_key_data: str = ""
    exec: Exec | None = None
    auth_provider: dict[str, Any] | None = None
    as_user: str = msgspec.field(name="as", default="")
    as_uid: str = ""
    as_groups: tuple[str, ...] = ()
    as_user_extra: dict[str, tuple[str, ...]] = {}


class ContextEntry(msgspec.Struct, frozen=True):
    cluster: str
    user: str = ""
    namespace: str = ""


class Selection(NamedTuple):
    """A context and the entries that it names. Each directory is that of the file that defines the entry."""

    context: str
    namespace: str
    cluster: ClusterEntry
    cluster_dir: Path
    user: UserEntry
    user_dir: Path


Entries = dict[tuple[str, str], tuple[Any, Path]]  # Each entry and its file, by kind and name.


def select_context(path_list: str, context: str) -> Selection:
    """Merge the files in a path list and look up a context. An empty `context` selects the current one."""
    paths = [Path(os.path.expanduser(entry)).absolute() for entry in path_list.split(os.pathsep) if entry]
    if not any(path.exists() for path in paths):
        raise InvalidKubeconfig(f"the kubeconfig file {path_list} does not exist")
    entries: Entries = {}
    for path in filter(Path.exists, paths):
        document = _parse(path)
        context = context or _convert(document.get("current-context", ""), str, f"{path}: current-context")
        for section, kind in SECTIONS.items():
            for entry in _convert(document.get(section, []), list[dict[str, Any]], f"{path}: {section}"):
                entries.setdefault((kind, str(entry.get("name"))), (entry.get(kind, {}), path))
    if not context:
        raise InvalidKubeconfig(f"{path_list} sets no current-context")
    chosen, _ = _look_up(entries, "context", context, ContextEntry)
    cluster, cluster_dir = _look_up(entries, "cluster", chosen.cluster, ClusterEntry)
    has_user = ("user", chosen.user) in entries  # Without a user, requests are anonymous.
    user, user_dir = _look_up(entries, "user", chosen.user, UserEntry) if has_user else (UserEntry(), cluster_dir)
    return Selection(context, chosen.namespace, cluster, cluster_dir, user, user_dir)


def data_or_file(data: str, directory: Path, path: str, field: str) -> bytes:
    """Return a value that a kubeconfig gives either as base64 in `FIELD-data` or as a path in `FIELD`."""
    try:
        if data:
            return base64.b64decode(data)
        if path:
            return read_file(directory / path)
        return b""
    except ValueError:
        raise InvalidKubeconfig(f"{field}-data is not valid base64") from None


def read_file(path: Path) -> bytes:
    with path.open("rb") as file:
        content = file.read(MAX_FILE_BYTES + 1)
    if len(content) > MAX_FILE_BYTES:
        raise InvalidKubeconfig(f"{path} is larger than {MAX_FILE_BYTES >> 20} MiB")
    return content


def _parse(path: Path) -> dict[str, Any]:
    content = read_file(path)
    try:
        document = msgspec.json.decode(content)  # JSON may be indented with tabs, which YAML forbids.
    except msgspec.DecodeError:
        try:
            document = yaml.safe_load(content)
        except yaml.YAMLError as error:  # The error's own text quotes the line, which may contain a token.
            mark = getattr(error, "problem_mark", None)
            raise InvalidKubeconfig(f"{path}{f':{mark.line + 1}' if mark else ''}: invalid YAML") from None
    return _convert(_without_nulls(document or {}), dict[str, Any], str(path))


def _without_nulls(value: Any) -> Any:
    """Remove null fields, which kubectl writes for empty lists."""
    if isinstance(value, dict):
        return {name: _without_nulls(field) for name, field in value.items() if field is not None}
    return [_without_nulls(element) for element in value] if isinstance(value, list) else value


def _look_up[T](entries: Entries, kind: str, name: str, struct: type[T]) -> tuple[T, Path]:
    if (kind, name) not in entries:
        raise InvalidKubeconfig(f"the kubeconfig has no {kind} named {name!r}")
    value, path = entries[kind, name]
    return _convert(value, struct, f"{path}: {kind} {name}"), path.parent


def _convert[T](value: Any, struct: type[T], where: str) -> T:
    try:
        return msgspec.convert(value, struct)
    except msgspec.ValidationError as error:
        raise InvalidKubeconfig(f"{where}: {error}") from None
