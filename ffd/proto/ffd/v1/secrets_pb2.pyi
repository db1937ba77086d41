from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class SetSecretRequest(_message.Message):
    __slots__ = ("project", "name", "value", "mine", "force")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    MINE_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    value: str
    mine: bool
    force: bool
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., value: _Optional[str] = ..., mine: _Optional[bool] = ..., force: _Optional[bool] = ...) -> None: ...

class SecretRequest(_message.Message):
    __slots__ = ("project", "name", "mine", "user", "force")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    MINE_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    FORCE_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    mine: bool
    user: str
    force: bool
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., mine: _Optional[bool] = ..., user: _Optional[str] = ..., force: _Optional[bool] = ...) -> None: ...

class ListSecretsRequest(_message.Message):
    __slots__ = ("project", "after", "mine")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    MINE_FIELD_NUMBER: _ClassVar[int]
    project: str
    after: str
    mine: bool
    def __init__(self, project: _Optional[str] = ..., after: _Optional[str] = ..., mine: _Optional[bool] = ...) -> None: ...

class SecretPage(_message.Message):
    __slots__ = ("project", "name", "updated_by", "updated_at_ms", "key_id", "problem", "warnings", "updated_by_display_name", "owner")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    UPDATED_BY_FIELD_NUMBER: _ClassVar[int]
    UPDATED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    UPDATED_BY_DISPLAY_NAME_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    project: str
    name: str
    updated_by: str
    updated_at_ms: int
    key_id: str
    problem: str
    warnings: _containers.RepeatedScalarFieldContainer[str]
    updated_by_display_name: str
    owner: str
    def __init__(self, project: _Optional[str] = ..., name: _Optional[str] = ..., updated_by: _Optional[str] = ..., updated_at_ms: _Optional[int] = ..., key_id: _Optional[str] = ..., problem: _Optional[str] = ..., warnings: _Optional[_Iterable[str]] = ..., updated_by_display_name: _Optional[str] = ..., owner: _Optional[str] = ...) -> None: ...

class SecretList(_message.Message):
    __slots__ = ("secrets", "next")
    SECRETS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    secrets: _containers.RepeatedCompositeFieldContainer[SecretPage]
    next: str
    def __init__(self, secrets: _Optional[_Iterable[_Union[SecretPage, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class RotateKeyRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class KeyRotation(_message.Message):
    __slots__ = ("key_id", "key_file", "reencrypted_count", "unreadable_count")
    KEY_ID_FIELD_NUMBER: _ClassVar[int]
    KEY_FILE_FIELD_NUMBER: _ClassVar[int]
    REENCRYPTED_COUNT_FIELD_NUMBER: _ClassVar[int]
    UNREADABLE_COUNT_FIELD_NUMBER: _ClassVar[int]
    key_id: str
    key_file: str
    reencrypted_count: int
    unreadable_count: int
    def __init__(self, key_id: _Optional[str] = ..., key_file: _Optional[str] = ..., reencrypted_count: _Optional[int] = ..., unreadable_count: _Optional[int] = ...) -> None: ...
