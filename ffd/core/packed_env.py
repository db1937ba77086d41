"""Pack task fields into `env`, and read them back. No other module knows the keys.

Early releases kept some fields of a task in its `env`. That form is frozen, because it is stored, hashed into cache
keys, and passed to plugins and running tasks. The order of the entries is part of it.

    workflow file                                         entries of `env`                    read with
    env: {LR: "0.1"}                                      LR: "0.1"                           declared_variables
    artifacts: {model: {path: m.bin, to: s3://b/m}}       FFD_ARTIFACT_model: m.bin           artifact_locations
                                                          FFD_STORE:model: s3://b/m           artifact_destinations
    inputs: {data.csv: s3://b/data}                       FFD_INPUT:data.csv: s3://b/data     input_uris
    inherit_env: true                                     FFD_INHERIT_ENV: "1"                inherits_env

The functions take the `env` of a `Task`, a gang role or a `Launch`, also as JSON. Each `pack_` function returns
entries for `with_entries`. Other code may pass on or compare a task's `env`, but never looks inside it.

A value `V` of `env` is a `spec.Text` in a task, and a `str` once it has been evaluated.

Do not add a key. A new field goes at the end of `spec.Task`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal

import msgspec

EntryKind = Literal[
    "variable",
    "artifact",
    "destination",
    "input",
    "metrics",
    "python_request",
    "python_lock",
    "shell",
    "not_confidential",
    "inherit_env",
    "image_id",
]

_ARTIFACT: Final = "FFD_ARTIFACT_"
_STORE: Final = "FFD_STORE:"
_INPUT: Final = "FFD_INPUT:"
_METRICS: Final = "FFD_METRICS:"
_PYTHON_REQUEST: Final = "FFD_PYTHON:request"
_PYTHON_LOCK: Final = "FFD_PYTHON:lock"
_SHELL: Final = "FFD_SHELL:settings"
_NOT_CONFIDENTIAL: Final = "FFD_NOT_CONFIDENTIAL"
_INHERIT_ENV: Final = "FFD_INHERIT_ENV"
_IMAGE_ID: Final = "FFD_IMAGE_ID"

_KIND_BY_PREFIX: Final[dict[str, EntryKind]] = {
    _ARTIFACT: "artifact",
    _STORE: "destination",
    _INPUT: "input",
    _METRICS: "metrics",
}
_KIND_BY_KEY: Final[dict[str, EntryKind]] = {
    _PYTHON_REQUEST: "python_request",
    _PYTHON_LOCK: "python_lock",
    _SHELL: "shell",
    _NOT_CONFIDENTIAL: "not_confidential",
    _INHERIT_ENV: "inherit_env",
    _IMAGE_ID: "image_id",
}
_ALL: Final = (*_KIND_BY_PREFIX, *_KIND_BY_KEY)
_NEEDS_WRAPPER: Final = (_INPUT, _STORE, _METRICS, _PYTHON_LOCK)
_ONLY_FOR_WRAPPER: Final = (*_NEEDS_WRAPPER, _PYTHON_REQUEST, _SHELL)  # The program gets all other entries.

INHERITS_ENV_IN_SHELL: Final = f"${{{_INHERIT_ENV}:-}}"  # expands to 1 in a local task with `inherit_env: true`


# ------------------------------------------------------------------------------------------------------ all entries


def entry_kind(key: str) -> tuple[EntryKind, str]:
    """Return what an entry holds and the name in its key, if any, e.g. `("input", "data.csv")`."""
    if key in _KIND_BY_KEY:
        return _KIND_BY_KEY[key], ""
    for prefix, kind in _KIND_BY_PREFIX.items():
        if key.startswith(prefix):
            return kind, key.removeprefix(prefix)
    return "variable", key


def declared_variables[V](env: Mapping[str, V]) -> dict[str, V]:
    """Return the variables that the workflow file lists under `env`."""
    return {key: value for key, value in env.items() if not key.startswith(_ALL)}


def entry_values[V](env: Mapping[str, V]) -> Iterable[V]:
    """Return the values of the variables and the packed fields, for a search for paths or expressions."""
    return env.values()


def map_values[V, W](env: Mapping[str, V], convert: Callable[[V], W]) -> dict[str, W]:
    """Return a copy of `env` with `convert` applied to the value of each variable and packed field."""
    return {key: convert(value) for key, value in env.items()}


def entry_value[V](env: Mapping[str, V], key: str) -> V | None:
    """Return the written value behind a key of the evaluated `env`, or None if the evaluation added the key."""
    return env.get(key)


def with_entries[V](env: Mapping[str, V], entries: Mapping[str, V]) -> dict[str, V]:
    """Return a copy of `env` with more variables or packed fields. A replaced entry keeps its position."""
    return {**env, **entries}


def without_entries[V](env: Mapping[str, V], *kinds: EntryKind) -> dict[str, V]:
    """Return a copy of `env` without the entries of these kinds."""
    return {key: value for key, value in env.items() if entry_kind(key)[0] not in kinds}


def program_variables[V](env: Mapping[str, V]) -> dict[str, V]:
    """Return the entries that become environment variables of the program."""
    return {key: value for key, value in env.items() if not key.startswith(_ONLY_FOR_WRAPPER)}


def needs_wrapper(env: Mapping[str, object]) -> bool:
    """Return whether the task has inputs, stored artifacts, `metrics` or a Python environment."""
    return any(key.startswith(_NEEDS_WRAPPER) for key in env)


def _by_name[V](env: Mapping[str, V], prefix: str) -> dict[str, V]:
    return {key.removeprefix(prefix): value for key, value in env.items() if key.startswith(prefix)}


# -------------------------------------------------------------------------------------------------------- artifacts


def artifact_variable(name: str) -> str:
    """Return the environment variable that tells the program where to write an artifact."""
    return _ARTIFACT + name


def pack_artifact[V](name: str, location: V) -> dict[str, V]:
    return {_ARTIFACT + name: location}


def artifact_locations[V](env: Mapping[str, V]) -> dict[str, V]:
    """Return the `path` or `uri` of each artifact, by name."""
    return _by_name(env, _ARTIFACT)


def artifact_location[V](env: Mapping[str, V], name: str) -> V | None:
    """Return the `path` or `uri` of an artifact, or None if the task has no such artifact."""
    return env.get(_ARTIFACT + name)


def pack_destination[V](name: str, destination: V) -> dict[str, V]:
    return {_STORE + name: destination}


def artifact_destinations[V](env: Mapping[str, V]) -> dict[str, V]:
    """Return the destination of each artifact that is copied: its `to`, or "" for the blob store."""
    return _by_name(env, _STORE)


def artifact_destination[V](env: Mapping[str, V], name: str) -> V | None:
    """Return the `to` of an artifact, "" if it goes to the blob store, or None if it is not copied."""
    return env.get(_STORE + name)


# ----------------------------------------------------------------------------------------------------------- inputs


def pack_input[V](path: str, uris: V) -> dict[str, V]:
    return {_INPUT + path: uris}


def input_uris[V](env: Mapping[str, V]) -> dict[str, V]:
    """Return the source of each input, by path. It evaluates to a URI or to a JSON list of URIs."""
    return _by_name(env, _INPUT)


def has_inputs(env: Mapping[str, object]) -> bool:
    return any(key.startswith(_INPUT) for key in env)


# ---------------------------------------------------------------------------------------------------------- metrics

MetricsField = Literal["tensorboard", "regex"]


def metrics_key(field: MetricsField) -> str:
    """Return the key of a field of `metrics`, which `Launch.split_variables` takes."""
    return _METRICS + field


def pack_metrics[V](field: MetricsField, value: V) -> dict[str, V]:
    return {_METRICS + field: value}


def metrics_fields[V](env: Mapping[str, V]) -> dict[str, V]:
    """Return the fields of `metrics` that are set, by name."""
    return _by_name(env, _METRICS)


def metric_output_key(name: str) -> str:
    """Return the key under which a replica reports the last value of a metric among its outputs."""
    return _METRICS + name


def metric_of_output(key: str) -> str | None:
    """Return the metric whose value a replica reports under `key`, or None for an output that the program set."""
    return key.removeprefix(_METRICS) if key.startswith(_METRICS) else None


# ----------------------------------------------------------------------------------------------------------- python


def pack_python_request(request: str) -> dict[str, str]:
    return {_PYTHON_REQUEST: request}


def python_request(env: Mapping[str, object]) -> str:
    """Return the `python` field as JSON if this task resolves it, or else ""."""
    return str(env.get(_PYTHON_REQUEST, ""))


def pack_python_lock[V](lock: V) -> dict[str, V]:
    return {_PYTHON_LOCK: lock}


def python_lock[V](env: Mapping[str, V]) -> V | None:
    """Return the lock file of the task's Python environment, if any. It evaluates to "URI SHA256"."""
    return env.get(_PYTHON_LOCK)


# ------------------------------------------------------------------------------------------------------------ shells


def pack_shell(settings: Mapping[str, Any]) -> dict[str, str]:
    return {_SHELL: msgspec.json.encode(settings).decode()}


def shell_settings(env: Mapping[str, object]) -> dict[str, Any] | None:
    """Return the settings of a shell (see `views.shell_source`), or None for any other task."""
    if _SHELL not in env:
        return None
    settings: dict[str, Any] = msgspec.json.decode(str(env[_SHELL]))
    return settings


# ---------------------------------------------------------------------------------------------------------- secrets


def pack_not_confidential(variables: Iterable[str]) -> dict[str, str]:
    listed = ",".join(sorted(variables))
    return {_NOT_CONFIDENTIAL: listed} if listed else {}


def not_confidential(env: Mapping[str, object]) -> list[str]:
    """Return the variables in `secrets` that have `confidential: false`."""
    return str(env[_NOT_CONFIDENTIAL]).split(",") if _NOT_CONFIDENTIAL in env else []


# -------------------------------------------------------------------------------------------- inherit_env and image


def pack_inherit_env(inherits: bool) -> dict[str, str]:
    return {_INHERIT_ENV: "1" if inherits else "0"}


def inherits_env(env: Mapping[str, object]) -> bool:
    """Return whether the task has `inherit_env: true`, which `sbatch` implies."""
    return env.get(_INHERIT_ENV) == "1"


def sets_inherit_env(env: Mapping[str, object]) -> bool:
    """Return whether the task has `inherit_env` with either value."""
    return _INHERIT_ENV in env


def pack_image_id(identity: str) -> dict[str, str]:
    return {_IMAGE_ID: identity}


def image_id[V](env: Mapping[str, V]) -> V | None:
    """Return what identifies the file of the task's `image`, or None unless it was submitted to run in Apptainer."""
    return env.get(_IMAGE_ID)
