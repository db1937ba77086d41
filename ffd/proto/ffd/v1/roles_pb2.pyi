from ffd.proto.ffd.v1 import cluster_pb2 as _cluster_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RoleRequest(_message.Message):
    __slots__ = ("subject", "role", "project")
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    subject: str
    role: str
    project: str
    def __init__(self, subject: _Optional[str] = ..., role: _Optional[str] = ..., project: _Optional[str] = ...) -> None: ...

class RoleChange(_message.Message):
    __slots__ = ("changed", "remaining", "warnings")
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    REMAINING_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    changed: bool
    remaining: _containers.RepeatedCompositeFieldContainer[_cluster_pb2.RoleBinding]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, changed: _Optional[bool] = ..., remaining: _Optional[_Iterable[_Union[_cluster_pb2.RoleBinding, _Mapping]]] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class ListRolesRequest(_message.Message):
    __slots__ = ("project", "subject", "skip")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    SKIP_FIELD_NUMBER: _ClassVar[int]
    project: str
    subject: str
    skip: int
    def __init__(self, project: _Optional[str] = ..., subject: _Optional[str] = ..., skip: _Optional[int] = ...) -> None: ...

class RoleList(_message.Message):
    __slots__ = ("roles", "more")
    ROLES_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    roles: _containers.RepeatedCompositeFieldContainer[_cluster_pb2.RoleBinding]
    more: bool
    def __init__(self, roles: _Optional[_Iterable[_Union[_cluster_pb2.RoleBinding, _Mapping]]] = ..., more: _Optional[bool] = ...) -> None: ...

class CanRequest(_message.Message):
    __slots__ = ("verb", "target", "project")
    VERB_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    verb: str
    target: str
    project: str
    def __init__(self, verb: _Optional[str] = ..., target: _Optional[str] = ..., project: _Optional[str] = ...) -> None: ...

class Verdict(_message.Message):
    __slots__ = ("allowed", "reason")
    ALLOWED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    allowed: bool
    reason: str
    def __init__(self, allowed: _Optional[bool] = ..., reason: _Optional[str] = ...) -> None: ...

class AuditRequest(_message.Message):
    __slots__ = ("project", "user", "since_at_ms", "until_at_ms", "before", "limit")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    SINCE_AT_MS_FIELD_NUMBER: _ClassVar[int]
    UNTIL_AT_MS_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    project: str
    user: str
    since_at_ms: int
    until_at_ms: int
    before: str
    limit: int
    def __init__(self, project: _Optional[str] = ..., user: _Optional[str] = ..., since_at_ms: _Optional[int] = ..., until_at_ms: _Optional[int] = ..., before: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class AuditEntry(_message.Message):
    __slots__ = ("id", "at_ms", "user", "source", "action", "project", "target", "detail", "outcome", "count", "display_name")
    ID_FIELD_NUMBER: _ClassVar[int]
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TARGET_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    DISPLAY_NAME_FIELD_NUMBER: _ClassVar[int]
    id: str
    at_ms: int
    user: str
    source: str
    action: str
    project: str
    target: str
    detail: str
    outcome: str
    count: int
    display_name: str
    def __init__(self, id: _Optional[str] = ..., at_ms: _Optional[int] = ..., user: _Optional[str] = ..., source: _Optional[str] = ..., action: _Optional[str] = ..., project: _Optional[str] = ..., target: _Optional[str] = ..., detail: _Optional[str] = ..., outcome: _Optional[str] = ..., count: _Optional[int] = ..., display_name: _Optional[str] = ...) -> None: ...

class AuditPage(_message.Message):
    __slots__ = ("entries", "next")
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[AuditEntry]
    next: str
    def __init__(self, entries: _Optional[_Iterable[_Union[AuditEntry, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...
