"""The syntax of a workflow file: every field name and type, including shorthands.

These structs drive decoding and structural error messages (`decoding.py`) and the JSON Schema (`schema.py`), where
their docstrings are shown to users. They contain no logic. `tasks.py` and related modules interpret the values.

An omitted field is UNSET. Null is not a substitute for omitting a field, so an empty `needs:` is an error.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ffd.compiler.scalars import duration_ms, size_bytes, ttl_ms
from ffd.core.causes.doubt_kinds import DoubtKind

_DURATION = r"^([0-9]+(\.[0-9]+)?(ms|[smhdw]))+$"
_SIZE = r"^[0-9]+(\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|K|M|G|T|P)(B|iB)?$"
_NAME = {"pattern": "^[a-z][a-z0-9_]{0,62}$"}
_RESULT_NAME = {"pattern": "^[A-Za-z][A-Za-z0-9_]{0,62}$"}

Scalar = str | int | float | bool
Ttl = Annotated[
    str,
    msgspec.Meta(
        description="a duration or `never`: 30d, 12h, never",
        extra_json_schema={"pattern": f"{_DURATION}|^never$"},
        extra={"parse": ttl_ms},
    ),
]
Duration = Annotated[
    str,
    Meta(
        description="a duration: 90s, 15m, 1h30m",
        extra_json_schema={"pattern": _DURATION},
        extra={"parse": duration_ms},
    ),
]
Size = Annotated[
    str, Meta(description="a size: 512Gi, 64Mi, 4G", extra_json_schema={"pattern": _SIZE}, extra={"parse": size_bytes})
]
MAX_INT64 = (1 << 63) - 1  # The largest integer that can be stored.
Positive = Annotated[int, Meta(ge=1, le=MAX_INT64)]
Count = Annotated[int, Meta(ge=0, le=MAX_INT64)]
Env = dict[str, Scalar]
Outcome = Literal["success", "not-failed", "failed", "done"]
OutputKind = Literal["string", "int", "float", "bool", "json", "uri"]
ParamKind = Literal["string", "int", "float", "bool", "json", "list", "map"]
Topology = Literal["any", "same-node", "compact", "nvlink", "same-rack"]


class Raw(msgspec.Struct, forbid_unknown_fields=True, frozen=True, gc=False):
    """Base class of the workflow file structs. They have no reference cycles, so garbage collector tracking is off."""


class RawMig(Raw, frozen=True, gc=False):
    profile: str
    count: Positive | UnsetType = UNSET


class RawResources(Raw, frozen=True, gc=False):
    """The resources that each replica requests."""

    gpus: int | float | str | UnsetType = UNSET
    gpu_type: str | list[str] | UnsetType = UNSET
    gpu_memory: Size | UnsetType = UNSET
    mig: RawMig | UnsetType = UNSET
    cpus: int | float | str | UnsetType = UNSET
    memory: Size | UnsetType = UNSET
    shm: Size | UnsetType = UNSET
    disk: Size | UnsetType = UNSET
    rdma: bool | UnsetType = UNSET
    labels: Env | UnsetType = UNSET
    tolerate: list[str] | UnsetType = UNSET


class RawTopology(Raw, frozen=True, gc=False, rename={"with_": "with"}):
    level: str | UnsetType = UNSET
    mode: Literal["required", "preferred"] | UnsetType = UNSET
    with_: list[str] | UnsetType = UNSET


class RawGang(Raw, frozen=True, gc=False):
    """A set of replicas that start together or not at all."""

    replicas: Positive | Annotated[str, Meta(pattern=r"\$\{\{")] | UnsetType = UNSET
    min: Positive | UnsetType = UNSET
    topology: Topology | RawTopology | UnsetType = UNSET
    launcher: Literal["none", "torchrun", "mpi", "ray"] | UnsetType = UNSET
    on_failure: Literal["restart-all"] | UnsetType = UNSET
    success: Literal["all", "leader"] | UnsetType = UNSET
    wait: Duration | UnsetType = UNSET


class RawRetry(Raw, frozen=True, gc=False):
    max: Count | UnsetType = UNSET
    backoff: Duration | UnsetType = UNSET
    factor: Annotated[float, Meta(ge=1, le=100)] | UnsetType = UNSET
    max_backoff: Duration | UnsetType = UNSET
    jitter: Annotated[float, Meta(ge=0, le=1)] | UnsetType = UNSET
    causes: list[str | int] | UnsetType = UNSET
    window: Duration | UnsetType = UNSET


class RawTimeout(Raw, frozen=True, gc=False):
    run: Duration | UnsetType = UNSET
    queue: Duration | UnsetType = UNSET
    start: Duration | UnsetType = UNSET
    idle: Duration | UnsetType = UNSET
    step: Duration | UnsetType = UNSET


class RawKeep(Raw, frozen=True, gc=False):
    by: str
    highest: Annotated[int, Meta(ge=1, le=10_000)] | UnsetType = UNSET
    lowest: Annotated[int, Meta(ge=1, le=10_000)] | UnsetType = UNSET


class RawCheckpoint(Raw, frozen=True, gc=False):
    path: str | UnsetType = UNSET
    grace: Duration | UnsetType = UNSET
    resume_after_timeout: bool | UnsetType = UNSET
    each: str | UnsetType = UNSET
    keep: RawKeep | UnsetType = UNSET


class RawCache(Raw, frozen=True, gc=False):
    """Cache settings. On a cache hit, the task does not run and succeeds with the cached outputs."""

    key: list[Scalar] | UnsetType = UNSET
    files: list[str] | UnsetType = UNSET
    ttl: Duration | UnsetType = UNSET
    version: Scalar | UnsetType = UNSET
    rerun_on_change: bool | UnsetType = UNSET


class RawArtifact(Raw, frozen=True, gc=False):
    """A file, directory or external URI that ffd records when the task succeeds."""

    path: str | UnsetType = UNSET
    uri: str | UnsetType = UNSET
    store: bool | UnsetType = UNSET
    to: str | UnsetType = UNSET
    store_on_failure: bool | UnsetType = UNSET
    optional_checkpoint: bool | UnsetType = UNSET


class RawSecret(Raw, frozen=True, gc=False):
    """A secret, and whether its value must be kept out of logs and outputs."""

    name: str
    confidential: bool | UnsetType = UNSET


class RawPython(Raw, frozen=True, gc=False):
    """A Python virtual environment, which ffd resolves once and installs wherever the task runs."""

    requirements: str | list[str] | UnsetType = UNSET
    project: str | UnsetType = UNSET
    extras: list[str] | UnsetType = UNSET
    version: str | UnsetType = UNSET
    system_packages: bool | UnsetType = UNSET


class RawVolume(Raw, frozen=True, gc=False):
    """A persistent volume claim or a scratch volume, and the path where tasks mount it."""

    claim: str | UnsetType = UNSET
    mount: str = ""  # required, but it follows an optional field, so `volumes` checks that
    read_only: bool | UnsetType = UNSET
    sub_path: str | UnsetType = UNSET
    scratch: bool | UnsetType = UNSET


class RawInput(Raw, frozen=True, gc=False):
    """An input with options. If you need no options, write just the URI or the list of URIs."""

    uri: str | list[str]
    read_only: bool | UnsetType = UNSET


class RawMetrics(Raw, frozen=True, gc=False):
    """Where ffd finds the metrics of a program that does not report them with the SDK."""

    tensorboard: str | UnsetType = UNSET
    regex: str | UnsetType = UNSET
    pause_on_nan: bool | UnsetType = UNSET


class RawReady(Raw, frozen=True, gc=False):
    """The check that tells when a service is ready: a TCP connection, or an HTTP GET if `path` is set."""

    port: str
    path: str | UnsetType = UNSET
    lost_after: Duration | UnsetType = UNSET


class RawRole(Raw, frozen=True, gc=False, rename={"with_": "with"}):
    """A gang role: replicas with the same program and resources. It needs one of `run`, `command` or `call`."""

    run: str | UnsetType = UNSET
    command: list[Scalar] | UnsetType = UNSET
    args: list[Scalar] | UnsetType = UNSET
    call: str | UnsetType = UNSET
    with_: dict[str, Any] | UnsetType = UNSET
    replicas: Positive | Annotated[str, Meta(pattern=r"\$\{\{")] | UnsetType = UNSET
    launcher: Literal["none", "torchrun", "mpi", "ray"] | UnsetType = UNSET
    resources: RawResources | UnsetType = UNSET
    image: str | UnsetType = UNSET
    python: bool | RawPython | UnsetType = UNSET
    env: Env | UnsetType = UNSET
    files: dict[str, str] | UnsetType = UNSET
    secrets: dict[str, str | RawSecret] | UnsetType = UNSET
    service: bool | UnsetType = UNSET
    ports: list[str] | UnsetType = UNSET
    ready: RawReady | UnsetType = UNSET
    restart: Count | UnsetType = UNSET


Roles = Annotated[dict[str, RawRole], Meta(extra_json_schema={"propertyNames": _NAME, "minProperties": 1})]


class RawTask(Raw, frozen=True, gc=False, rename={"with_": "with"}):
    """A step in a workflow. It must have exactly one of `run`, `command`, `call`, `sbatch`, `use` or `roles`."""

    needs: list[str] | dict[str, Outcome] | UnsetType = UNSET
    when: str | bool | UnsetType = UNSET
    run: str | UnsetType = UNSET
    command: list[Scalar] | UnsetType = UNSET
    args: list[Scalar] | UnsetType = UNSET
    call: str | UnsetType = UNSET
    with_: dict[str, Any] | UnsetType = UNSET
    image: str | UnsetType = UNSET
    env: Env | UnsetType = UNSET
    files: dict[str, str] | UnsetType = UNSET
    workdir: str | UnsetType = UNSET
    resources: RawResources | UnsetType = UNSET
    gang: Positive | RawGang | UnsetType = UNSET
    matrix: dict[str, list[Any]] | UnsetType = UNSET
    foreach: list[Any] | str | UnsetType = UNSET
    max_parallel: Positive | UnsetType = UNSET
    retry: Count | RawRetry | UnsetType = UNSET
    timeout: Duration | RawTimeout | UnsetType = UNSET
    outputs: dict[str, OutputKind] | UnsetType = UNSET
    checkpoint: bool | RawCheckpoint | UnsetType = UNSET
    allow_failure: bool | UnsetType = UNSET
    volumes: list[RawVolume] | UnsetType = UNSET
    template: str | UnsetType = UNSET
    secrets: dict[str, str | RawSecret] | UnsetType = UNSET
    cache: bool | RawCache | UnsetType = UNSET
    approve: list[str] | UnsetType = UNSET
    artifacts: dict[str, RawArtifact] | UnsetType = UNSET
    use: str | dict[str, Any] | UnsetType = UNSET
    preemptible: bool | UnsetType = UNSET
    inputs: dict[str, str | list[str] | RawInput] | UnsetType = UNSET
    python: bool | RawPython | UnsetType = UNSET
    share_run_dir: bool | UnsetType = UNSET
    metrics: RawMetrics | UnsetType = UNSET
    roles: Roles | UnsetType = UNSET
    inherit_env: bool | UnsetType = UNSET
    sbatch: list[Scalar] | UnsetType = UNSET
    accept_doubts: list[DoubtKind] | UnsetType = UNSET


class RawCode(Raw, frozen=True, gc=False):
    """A directory that is sent with the workflow. Each task starts in its own copy."""

    path: str | UnsetType = UNSET
    exclude: list[str] | UnsetType = UNSET
    include: list[str] | UnsetType = UNSET


class RawTtl(Raw, frozen=True, gc=False):
    success: Ttl | UnsetType = UNSET
    failure: Ttl | UnsetType = UNSET


Tasks = Annotated[dict[str, RawTask], Meta(extra_json_schema={"propertyNames": _NAME})]


class RawDocument(Raw, frozen=True, gc=False, rename={"finally_": "finally"}):
    """A workflow definition. Only `tasks` is required."""

    tasks: Tasks
    version: Literal["ffd/v1"] | UnsetType = UNSET
    name: str | UnsetType = UNSET
    description: str | UnsetType = UNSET
    labels: Env | UnsetType = UNSET
    priority: Annotated[int, Meta(ge=0, le=1000)] | UnsetType = UNSET
    project: str | UnsetType = UNSET
    params: Annotated[dict[str, Any], Meta(extra_json_schema={"propertyNames": _NAME})] | UnsetType = UNSET
    defaults: RawTask | UnsetType = UNSET
    max_parallel: Positive | UnsetType = UNSET
    fail_fast: bool | UnsetType = UNSET
    timeout: Duration | UnsetType = UNSET
    ttl: Ttl | RawTtl | UnsetType = UNSET
    on_exit: Tasks | UnsetType = UNSET
    finally_: Tasks | UnsetType = UNSET
    storage: RawVolume | UnsetType = UNSET
    code: str | RawCode | UnsetType = UNSET
    outputs: Annotated[dict[str, str], Meta(extra_json_schema={"propertyNames": _RESULT_NAME})] | UnsetType = UNSET
    after: str | int | list[str | int] | UnsetType = UNSET


class RawParam(Raw, frozen=True, gc=False):
    """A full parameter declaration. A map under `params` is always read as a declaration, not as a default value."""

    type: ParamKind | UnsetType = UNSET
    default: Any = UNSET
    enum: list[Any] | UnsetType = UNSET
    min: int | float | UnsetType = UNSET
    max: int | float | UnsetType = UNSET
    pattern: str | UnsetType = UNSET
    required: bool | UnsetType = UNSET
    description: str | UnsetType = UNSET
    fields: dict[str, Any] | UnsetType = UNSET
