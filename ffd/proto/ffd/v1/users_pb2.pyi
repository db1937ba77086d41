from ffd.proto.ffd.v1 import cluster_pb2 as _cluster_pb2
from ffd.proto.ffd.v1 import pages_pb2 as _pages_pb2
from ffd.proto.ffd.v1 import schedules_pb2 as _schedules_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class UserRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class BlockUserRequest(_message.Message):
    __slots__ = ("name", "force")
    NAME_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    name: str
    force: bool
    def __init__(self, name: _Optional[str] = ..., force: _Optional[bool] = ...) -> None: ...

class UserPage(_message.Message):
    __slots__ = ("name", "display_name", "is_blocked", "blocked_by", "blocked_at_ms", "token_expires_at_ms", "groups", "roles", "schedules", "workflows", "more", "changed", "warnings")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DISPLAY_NAME_FIELD_NUMBER: _ClassVar[int]
    IS_BLOCKED_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_BY_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_EXPIRES_AT_MS_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    WORKFLOWS_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    name: str
    display_name: str
    is_blocked: bool
    blocked_by: str
    blocked_at_ms: int
    token_expires_at_ms: int
    groups: _containers.RepeatedScalarFieldContainer[str]
    roles: _containers.RepeatedCompositeFieldContainer[_cluster_pb2.RoleBinding]
    schedules: _containers.RepeatedCompositeFieldContainer[_schedules_pb2.SchedulePage]
    workflows: _containers.RepeatedCompositeFieldContainer[_pages_pb2.WorkflowPage]
    more: bool
    changed: bool
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, name: _Optional[str] = ..., display_name: _Optional[str] = ..., is_blocked: _Optional[bool] = ..., blocked_by: _Optional[str] = ..., blocked_at_ms: _Optional[int] = ..., token_expires_at_ms: _Optional[int] = ..., groups: _Optional[_Iterable[str]] = ..., roles: _Optional[_Iterable[_Union[_cluster_pb2.RoleBinding, _Mapping]]] = ..., schedules: _Optional[_Iterable[_Union[_schedules_pb2.SchedulePage, _Mapping]]] = ..., workflows: _Optional[_Iterable[_Union[_pages_pb2.WorkflowPage, _Mapping]]] = ..., more: _Optional[bool] = ..., changed: _Optional[bool] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...
