from ffd.proto.ffd.v1 import pages_pb2 as _pages_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class SetTtlRequest(_message.Message):
    __slots__ = ("ref", "project", "key", "ttl")
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    ref: str
    project: str
    key: str
    ttl: str
    def __init__(self, ref: _Optional[str] = ..., project: _Optional[str] = ..., key: _Optional[str] = ..., ttl: _Optional[str] = ...) -> None: ...

class RemoveRequest(_message.Message):
    __slots__ = ("ref", "project", "dry_run", "if_round")
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    IF_ROUND_FIELD_NUMBER: _ClassVar[int]
    ref: str
    project: str
    dry_run: bool
    if_round: int
    def __init__(self, ref: _Optional[str] = ..., project: _Optional[str] = ..., dry_run: _Optional[bool] = ..., if_round: _Optional[int] = ...) -> None: ...

class Removal(_message.Message):
    __slots__ = ("workflow", "handle", "outcome", "reason", "left", "used_by", "cached_count", "own_directory", "waiting")
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    LEFT_FIELD_NUMBER: _ClassVar[int]
    USED_BY_FIELD_NUMBER: _ClassVar[int]
    CACHED_COUNT_FIELD_NUMBER: _ClassVar[int]
    OWN_DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    workflow: int
    handle: str
    outcome: str
    reason: str
    left: _containers.RepeatedScalarFieldContainer[str]
    used_by: _containers.RepeatedScalarFieldContainer[str]
    cached_count: int
    own_directory: str
    waiting: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, workflow: _Optional[int] = ..., handle: _Optional[str] = ..., outcome: _Optional[str] = ..., reason: _Optional[str] = ..., left: _Optional[_Iterable[str]] = ..., used_by: _Optional[_Iterable[str]] = ..., cached_count: _Optional[int] = ..., own_directory: _Optional[str] = ..., waiting: _Optional[_Iterable[str]] = ...) -> None: ...

class RemoveFilesRequest(_message.Message):
    __slots__ = ("ref", "project", "task", "items", "dry_run", "if_round")
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    IF_ROUND_FIELD_NUMBER: _ClassVar[int]
    ref: str
    project: str
    task: str
    items: _containers.RepeatedScalarFieldContainer[int]
    dry_run: bool
    if_round: int
    def __init__(self, ref: _Optional[str] = ..., project: _Optional[str] = ..., task: _Optional[str] = ..., items: _Optional[_Iterable[int]] = ..., dry_run: _Optional[bool] = ..., if_round: _Optional[int] = ...) -> None: ...

class FileRemoval(_message.Message):
    __slots__ = ("workflow", "handle", "directories", "size_bytes", "is_partial")
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    workflow: int
    handle: str
    directories: _containers.RepeatedScalarFieldContainer[str]
    size_bytes: int
    is_partial: bool
    def __init__(self, workflow: _Optional[int] = ..., handle: _Optional[str] = ..., directories: _Optional[_Iterable[str]] = ..., size_bytes: _Optional[int] = ..., is_partial: _Optional[bool] = ...) -> None: ...
