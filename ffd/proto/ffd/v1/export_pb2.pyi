from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SinksRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class SinksReply(_message.Message):
    __slots__ = ("sinks",)
    SINKS_FIELD_NUMBER: _ClassVar[int]
    sinks: _containers.RepeatedCompositeFieldContainer[SinkStatus]
    def __init__(self, sinks: _Optional[_Iterable[_Union[SinkStatus, _Mapping]]] = ...) -> None: ...

class ReplayRequest(_message.Message):
    __slots__ = ("name", "after", "since_at_ms")
    NAME_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    SINCE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    name: str
    after: str
    since_at_ms: int
    def __init__(self, name: _Optional[str] = ..., after: _Optional[str] = ..., since_at_ms: _Optional[int] = ...) -> None: ...

class SinkStatus(_message.Message):
    __slots__ = ("name", "kind", "state", "server", "position", "lag_ms", "sent_count", "error_count", "last_error", "last_error_at_ms", "skipped_count", "shortened_count", "last_refusal", "gap_count", "last_gap")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    SERVER_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    SENT_COUNT_FIELD_NUMBER: _ClassVar[int]
    ERROR_COUNT_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_FIELD_NUMBER: _ClassVar[int]
    LAST_ERROR_AT_MS_FIELD_NUMBER: _ClassVar[int]
    SKIPPED_COUNT_FIELD_NUMBER: _ClassVar[int]
    SHORTENED_COUNT_FIELD_NUMBER: _ClassVar[int]
    LAST_REFUSAL_FIELD_NUMBER: _ClassVar[int]
    GAP_COUNT_FIELD_NUMBER: _ClassVar[int]
    LAST_GAP_FIELD_NUMBER: _ClassVar[int]
    name: str
    kind: str
    state: str
    server: str
    position: str
    lag_ms: int
    sent_count: int
    error_count: int
    last_error: str
    last_error_at_ms: int
    skipped_count: int
    shortened_count: int
    last_refusal: str
    gap_count: int
    last_gap: str
    def __init__(self, name: _Optional[str] = ..., kind: _Optional[str] = ..., state: _Optional[str] = ..., server: _Optional[str] = ..., position: _Optional[str] = ..., lag_ms: _Optional[int] = ..., sent_count: _Optional[int] = ..., error_count: _Optional[int] = ..., last_error: _Optional[str] = ..., last_error_at_ms: _Optional[int] = ..., skipped_count: _Optional[int] = ..., shortened_count: _Optional[int] = ..., last_refusal: _Optional[str] = ..., gap_count: _Optional[int] = ..., last_gap: _Optional[str] = ...) -> None: ...
