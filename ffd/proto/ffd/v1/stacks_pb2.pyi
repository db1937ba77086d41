from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StacksRequest(_message.Message):
    __slots__ = ("ref", "project", "task", "item", "attempt", "replica", "role")
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ITEM_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    ref: str
    project: str
    task: str
    item: int
    attempt: int
    replica: int
    role: str
    def __init__(self, ref: _Optional[str] = ..., project: _Optional[str] = ..., task: _Optional[str] = ..., item: _Optional[int] = ..., attempt: _Optional[int] = ..., replica: _Optional[int] = ..., role: _Optional[str] = ...) -> None: ...

class StackFrame(_message.Message):
    __slots__ = ("file", "line", "function", "source")
    FILE_FIELD_NUMBER: _ClassVar[int]
    LINE_FIELD_NUMBER: _ClassVar[int]
    FUNCTION_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    file: str
    line: int
    function: str
    source: str
    def __init__(self, file: _Optional[str] = ..., line: _Optional[int] = ..., function: _Optional[str] = ..., source: _Optional[str] = ...) -> None: ...

class StackMember(_message.Message):
    __slots__ = ("replica", "rank", "pid", "thread")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    THREAD_FIELD_NUMBER: _ClassVar[int]
    replica: int
    rank: int
    pid: int
    thread: int
    def __init__(self, replica: _Optional[int] = ..., rank: _Optional[int] = ..., pid: _Optional[int] = ..., thread: _Optional[int] = ...) -> None: ...

class StackGroup(_message.Message):
    __slots__ = ("kind", "members", "frames", "problem")
    KIND_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    FRAMES_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    kind: str
    members: _containers.RepeatedCompositeFieldContainer[StackMember]
    frames: _containers.RepeatedCompositeFieldContainer[StackFrame]
    problem: str
    def __init__(self, kind: _Optional[str] = ..., members: _Optional[_Iterable[_Union[StackMember, _Mapping]]] = ..., frames: _Optional[_Iterable[_Union[StackFrame, _Mapping]]] = ..., problem: _Optional[str] = ...) -> None: ...

class StackReport(_message.Message):
    __slots__ = ("ref", "attempt", "nodes", "groups", "omitted_count", "roles")
    REF_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    OMITTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    ref: str
    attempt: int
    nodes: _containers.RepeatedScalarFieldContainer[str]
    groups: _containers.RepeatedCompositeFieldContainer[StackGroup]
    omitted_count: int
    roles: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ref: _Optional[str] = ..., attempt: _Optional[int] = ..., nodes: _Optional[_Iterable[str]] = ..., groups: _Optional[_Iterable[_Union[StackGroup, _Mapping]]] = ..., omitted_count: _Optional[int] = ..., roles: _Optional[_Iterable[str]] = ...) -> None: ...
