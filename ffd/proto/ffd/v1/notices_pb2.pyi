from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class NotifyRequest(_message.Message):
    __slots__ = ("ref", "project", "mine", "on")
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    MINE_FIELD_NUMBER: _ClassVar[int]
    ON_FIELD_NUMBER: _ClassVar[int]
    ref: str
    project: str
    mine: bool
    on: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ref: _Optional[str] = ..., project: _Optional[str] = ..., mine: _Optional[bool] = ..., on: _Optional[_Iterable[str]] = ...) -> None: ...

class NoticePage(_message.Message):
    __slots__ = ("user", "mine", "runs", "deliveries")
    USER_FIELD_NUMBER: _ClassVar[int]
    MINE_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    user: str
    mine: _containers.RepeatedScalarFieldContainer[str]
    runs: _containers.RepeatedCompositeFieldContainer[RunWish]
    deliveries: _containers.RepeatedCompositeFieldContainer[NoticeDelivery]
    def __init__(self, user: _Optional[str] = ..., mine: _Optional[_Iterable[str]] = ..., runs: _Optional[_Iterable[_Union[RunWish, _Mapping]]] = ..., deliveries: _Optional[_Iterable[_Union[NoticeDelivery, _Mapping]]] = ...) -> None: ...

class RunWish(_message.Message):
    __slots__ = ("id", "handle", "project", "state", "on")
    ID_FIELD_NUMBER: _ClassVar[int]
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ON_FIELD_NUMBER: _ClassVar[int]
    id: int
    handle: str
    project: str
    state: str
    on: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, id: _Optional[int] = ..., handle: _Optional[str] = ..., project: _Optional[str] = ..., state: _Optional[str] = ..., on: _Optional[_Iterable[str]] = ...) -> None: ...

class NoticeDelivery(_message.Message):
    __slots__ = ("sink", "address", "is_failing", "outcome", "detail", "at_ms", "next_at_ms")
    SINK_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    IS_FAILING_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    NEXT_AT_MS_FIELD_NUMBER: _ClassVar[int]
    sink: str
    address: str
    is_failing: bool
    outcome: str
    detail: str
    at_ms: int
    next_at_ms: int
    def __init__(self, sink: _Optional[str] = ..., address: _Optional[str] = ..., is_failing: _Optional[bool] = ..., outcome: _Optional[str] = ..., detail: _Optional[str] = ..., at_ms: _Optional[int] = ..., next_at_ms: _Optional[int] = ...) -> None: ...
