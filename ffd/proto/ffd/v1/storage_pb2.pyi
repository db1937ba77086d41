from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class StorageRequest(_message.Message):
    __slots__ = ("project",)
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    project: str
    def __init__(self, project: _Optional[str] = ...) -> None: ...

class DropCacheRequest(_message.Message):
    __slots__ = ("project", "workflow", "task")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    project: str
    workflow: str
    task: str
    def __init__(self, project: _Optional[str] = ..., workflow: _Optional[str] = ..., task: _Optional[str] = ...) -> None: ...

class CachedResults(_message.Message):
    __slots__ = ("workflow", "task", "count", "expired_count", "blob_bytes", "latest_at_ms")
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    EXPIRED_COUNT_FIELD_NUMBER: _ClassVar[int]
    BLOB_BYTES_FIELD_NUMBER: _ClassVar[int]
    LATEST_AT_MS_FIELD_NUMBER: _ClassVar[int]
    workflow: str
    task: str
    count: int
    expired_count: int
    blob_bytes: int
    latest_at_ms: int
    def __init__(self, workflow: _Optional[str] = ..., task: _Optional[str] = ..., count: _Optional[int] = ..., expired_count: _Optional[int] = ..., blob_bytes: _Optional[int] = ..., latest_at_ms: _Optional[int] = ...) -> None: ...

class StoragePage(_message.Message):
    __slots__ = ("project", "blob_count", "blob_bytes", "unused_bytes", "quota_bytes", "cached_count", "cached_bytes", "cached")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    BLOB_COUNT_FIELD_NUMBER: _ClassVar[int]
    BLOB_BYTES_FIELD_NUMBER: _ClassVar[int]
    UNUSED_BYTES_FIELD_NUMBER: _ClassVar[int]
    QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    CACHED_COUNT_FIELD_NUMBER: _ClassVar[int]
    CACHED_BYTES_FIELD_NUMBER: _ClassVar[int]
    CACHED_FIELD_NUMBER: _ClassVar[int]
    project: str
    blob_count: int
    blob_bytes: int
    unused_bytes: int
    quota_bytes: int
    cached_count: int
    cached_bytes: int
    cached: _containers.RepeatedCompositeFieldContainer[CachedResults]
    def __init__(self, project: _Optional[str] = ..., blob_count: _Optional[int] = ..., blob_bytes: _Optional[int] = ..., unused_bytes: _Optional[int] = ..., quota_bytes: _Optional[int] = ..., cached_count: _Optional[int] = ..., cached_bytes: _Optional[int] = ..., cached: _Optional[_Iterable[_Union[CachedResults, _Mapping]]] = ...) -> None: ...

class CacheDropped(_message.Message):
    __slots__ = ("project", "count", "blob_bytes")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    COUNT_FIELD_NUMBER: _ClassVar[int]
    BLOB_BYTES_FIELD_NUMBER: _ClassVar[int]
    project: str
    count: int
    blob_bytes: int
    def __init__(self, project: _Optional[str] = ..., count: _Optional[int] = ..., blob_bytes: _Optional[int] = ...) -> None: ...

class DiskUsageRequest(_message.Message):
    __slots__ = ("project", "ref")
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    REF_FIELD_NUMBER: _ClassVar[int]
    project: str
    ref: str
    def __init__(self, project: _Optional[str] = ..., ref: _Optional[str] = ...) -> None: ...

class KeptOnClaim(_message.Message):
    __slots__ = ("claim", "path", "size_bytes", "is_deleted_with_run")
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_DELETED_WITH_RUN_FIELD_NUMBER: _ClassVar[int]
    claim: str
    path: str
    size_bytes: int
    is_deleted_with_run: bool
    def __init__(self, claim: _Optional[str] = ..., path: _Optional[str] = ..., size_bytes: _Optional[int] = ..., is_deleted_with_run: _Optional[bool] = ...) -> None: ...

class RunFiles(_message.Message):
    __slots__ = ("workflow", "handle", "directories", "size_bytes", "is_partial", "volume_claim", "cleaned_claims", "kept", "project")
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    HANDLE_FIELD_NUMBER: _ClassVar[int]
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    VOLUME_CLAIM_FIELD_NUMBER: _ClassVar[int]
    CLEANED_CLAIMS_FIELD_NUMBER: _ClassVar[int]
    KEPT_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    workflow: int
    handle: str
    directories: _containers.RepeatedScalarFieldContainer[str]
    size_bytes: int
    is_partial: bool
    volume_claim: str
    cleaned_claims: _containers.RepeatedScalarFieldContainer[str]
    kept: _containers.RepeatedCompositeFieldContainer[KeptOnClaim]
    project: str
    def __init__(self, workflow: _Optional[int] = ..., handle: _Optional[str] = ..., directories: _Optional[_Iterable[str]] = ..., size_bytes: _Optional[int] = ..., is_partial: _Optional[bool] = ..., volume_claim: _Optional[str] = ..., cleaned_claims: _Optional[_Iterable[str]] = ..., kept: _Optional[_Iterable[_Union[KeptOnClaim, _Mapping]]] = ..., project: _Optional[str] = ...) -> None: ...

class StoredDirectory(_message.Message):
    __slots__ = ("kind", "path", "size_bytes", "is_partial")
    KIND_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    kind: str
    path: str
    size_bytes: int
    is_partial: bool
    def __init__(self, kind: _Optional[str] = ..., path: _Optional[str] = ..., size_bytes: _Optional[int] = ..., is_partial: _Optional[bool] = ...) -> None: ...

class DiskUsage(_message.Message):
    __slots__ = ("runs", "run_count", "size_bytes", "is_partial", "has_claims", "kept_bytes", "is_kept_partial", "directories")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    RUN_COUNT_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    HAS_CLAIMS_FIELD_NUMBER: _ClassVar[int]
    KEPT_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_KEPT_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    DIRECTORIES_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[RunFiles]
    run_count: int
    size_bytes: int
    is_partial: bool
    has_claims: bool
    kept_bytes: int
    is_kept_partial: bool
    directories: _containers.RepeatedCompositeFieldContainer[StoredDirectory]
    def __init__(self, runs: _Optional[_Iterable[_Union[RunFiles, _Mapping]]] = ..., run_count: _Optional[int] = ..., size_bytes: _Optional[int] = ..., is_partial: _Optional[bool] = ..., has_claims: _Optional[bool] = ..., kept_bytes: _Optional[int] = ..., is_kept_partial: _Optional[bool] = ..., directories: _Optional[_Iterable[_Union[StoredDirectory, _Mapping]]] = ...) -> None: ...
