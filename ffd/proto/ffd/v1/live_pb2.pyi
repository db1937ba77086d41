from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class LivePageRequest(_message.Message):
    __slots__ = ("list", "ref", "project", "task", "scope", "name", "states", "by", "order", "after", "skip", "limit", "contains")
    LIST_FIELD_NUMBER: _ClassVar[int]
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATES_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    ORDER_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    CONTAINS_FIELD_NUMBER: _ClassVar[int]
    list: str
    ref: str
    project: str
    task: str
    scope: str
    name: str
    states: _containers.RepeatedScalarFieldContainer[str]
    by: str
    order: str
    after: str
    skip: int
    limit: int
    contains: str
    def __init__(self, list: _Optional[str] = ..., ref: _Optional[str] = ..., project: _Optional[str] = ..., task: _Optional[str] = ..., scope: _Optional[str] = ..., name: _Optional[str] = ..., states: _Optional[_Iterable[str]] = ..., by: _Optional[str] = ..., order: _Optional[str] = ..., after: _Optional[str] = ..., skip: _Optional[int] = ..., limit: _Optional[int] = ..., contains: _Optional[str] = ...) -> None: ...

class LivePageUpdate(_message.Message):
    __slots__ = ("rows_json", "moved", "keys", "number", "at_ms", "gap")
    ROWS_JSON_FIELD_NUMBER: _ClassVar[int]
    MOVED_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    GAP_FIELD_NUMBER: _ClassVar[int]
    rows_json: bytes
    moved: bool
    keys: _containers.RepeatedScalarFieldContainer[str]
    number: int
    at_ms: int
    gap: bool
    def __init__(self, rows_json: _Optional[bytes] = ..., moved: _Optional[bool] = ..., keys: _Optional[_Iterable[str]] = ..., number: _Optional[int] = ..., at_ms: _Optional[int] = ..., gap: _Optional[bool] = ...) -> None: ...
