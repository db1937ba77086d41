from ffd.proto.ffd.v1 import pages_pb2 as _pages_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class GetInputsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SetOutputRequest(_message.Message):
    __slots__ = ("outputs_json", "rank", "process")
    OUTPUTS_JSON_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    outputs_json: bytes
    rank: int
    process: int
    def __init__(self, outputs_json: _Optional[bytes] = ..., rank: _Optional[int] = ..., process: _Optional[int] = ...) -> None: ...

class SetOutputReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SaveCheckpointRequest(_message.Message):
    __slots__ = ("value_json",)
    VALUE_JSON_FIELD_NUMBER: _ClassVar[int]
    value_json: bytes
    def __init__(self, value_json: _Optional[bytes] = ...) -> None: ...

class SaveCheckpointReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetCheckpointRequest(_message.Message):
    __slots__ = ("restart",)
    RESTART_FIELD_NUMBER: _ClassVar[int]
    restart: int
    def __init__(self, restart: _Optional[int] = ...) -> None: ...

class Checkpoint(_message.Message):
    __slots__ = ("value_json",)
    VALUE_JSON_FIELD_NUMBER: _ClassVar[int]
    value_json: bytes
    def __init__(self, value_json: _Optional[bytes] = ...) -> None: ...

class ReportProgressRequest(_message.Message):
    __slots__ = ("rank", "step", "total", "metrics_json", "points_json", "process")
    RANK_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    METRICS_JSON_FIELD_NUMBER: _ClassVar[int]
    POINTS_JSON_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    rank: int
    step: int
    total: int
    metrics_json: bytes
    points_json: bytes
    process: int
    def __init__(self, rank: _Optional[int] = ..., step: _Optional[int] = ..., total: _Optional[int] = ..., metrics_json: _Optional[bytes] = ..., points_json: _Optional[bytes] = ..., process: _Optional[int] = ...) -> None: ...

class ReportProgressReply(_message.Message):
    __slots__ = ("is_kept", "next_report_ms", "ignored", "stop_reason")
    IS_KEPT_FIELD_NUMBER: _ClassVar[int]
    NEXT_REPORT_MS_FIELD_NUMBER: _ClassVar[int]
    IGNORED_FIELD_NUMBER: _ClassVar[int]
    STOP_REASON_FIELD_NUMBER: _ClassVar[int]
    is_kept: bool
    next_report_ms: int
    ignored: _containers.RepeatedScalarFieldContainer[str]
    stop_reason: str
    def __init__(self, is_kept: _Optional[bool] = ..., next_report_ms: _Optional[int] = ..., ignored: _Optional[_Iterable[str]] = ..., stop_reason: _Optional[str] = ...) -> None: ...

class UpdateStatusRequest(_message.Message):
    __slots__ = ("rank", "status")
    RANK_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    rank: int
    status: str
    def __init__(self, rank: _Optional[int] = ..., status: _Optional[str] = ...) -> None: ...

class UpdateStatusReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class EmitMetricsRequest(_message.Message):
    __slots__ = ("rank", "metrics_json")
    RANK_FIELD_NUMBER: _ClassVar[int]
    METRICS_JSON_FIELD_NUMBER: _ClassVar[int]
    rank: int
    metrics_json: bytes
    def __init__(self, rank: _Optional[int] = ..., metrics_json: _Optional[bytes] = ...) -> None: ...

class EmitMetricsReply(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class HeartbeatRequest(_message.Message):
    __slots__ = ("rank", "wait_ms")
    RANK_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    rank: int
    wait_ms: int
    def __init__(self, rank: _Optional[int] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class HeartbeatReply(_message.Message):
    __slots__ = ("stop_reason",)
    STOP_REASON_FIELD_NUMBER: _ClassVar[int]
    stop_reason: str
    def __init__(self, stop_reason: _Optional[str] = ...) -> None: ...

class BarrierRequest(_message.Message):
    __slots__ = ("rank", "name", "wait_ms")
    RANK_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    rank: int
    name: str
    wait_ms: int
    def __init__(self, rank: _Optional[int] = ..., name: _Optional[str] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class TakeValueRequest(_message.Message):
    __slots__ = ("call", "digest", "count", "is_durable", "done", "error", "inputs", "keeps_going", "skips_spare_workers", "has_failed", "current", "label", "next_labels")
    class InputsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    CALL_FIELD_NUMBER: _ClassVar[int]
    DIGEST_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    IS_DURABLE_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    KEEPS_GOING_FIELD_NUMBER: _ClassVar[int]
    SKIPS_SPARE_WORKERS_FIELD_NUMBER: _ClassVar[int]
    HAS_FAILED_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    LABEL_FIELD_NUMBER: _ClassVar[int]
    NEXT_LABELS_FIELD_NUMBER: _ClassVar[int]
    call: str
    digest: str
    count: int
    is_durable: bool
    done: int
    error: str
    inputs: _containers.ScalarMap[str, str]
    keeps_going: bool
    skips_spare_workers: bool
    has_failed: bool
    current: int
    label: str
    next_labels: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, call: _Optional[str] = ..., digest: _Optional[str] = ..., count: _Optional[int] = ..., is_durable: _Optional[bool] = ..., done: _Optional[int] = ..., error: _Optional[str] = ..., inputs: _Optional[_Mapping[str, str]] = ..., keeps_going: _Optional[bool] = ..., skips_spare_workers: _Optional[bool] = ..., has_failed: _Optional[bool] = ..., current: _Optional[int] = ..., label: _Optional[str] = ..., next_labels: _Optional[_Iterable[str]] = ...) -> None: ...

class TakeValueReply(_message.Message):
    __slots__ = ("position", "stop_reason", "interrupted", "error", "revision")
    POSITION_FIELD_NUMBER: _ClassVar[int]
    STOP_REASON_FIELD_NUMBER: _ClassVar[int]
    INTERRUPTED_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    position: int
    stop_reason: str
    interrupted: int
    error: str
    revision: int
    def __init__(self, position: _Optional[int] = ..., stop_reason: _Optional[str] = ..., interrupted: _Optional[int] = ..., error: _Optional[str] = ..., revision: _Optional[int] = ...) -> None: ...
