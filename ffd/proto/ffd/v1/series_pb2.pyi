from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReadSeriesRequest(_message.Message):
    __slots__ = ("ref", "project", "task", "item", "attempt", "names", "points", "raw", "after", "use")
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ITEM_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    POINTS_FIELD_NUMBER: _ClassVar[int]
    RAW_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    USE_FIELD_NUMBER: _ClassVar[int]
    ref: str
    project: str
    task: str
    item: int
    attempt: int
    names: _containers.RepeatedScalarFieldContainer[str]
    points: int
    raw: bool
    after: str
    use: bool
    def __init__(self, ref: _Optional[str] = ..., project: _Optional[str] = ..., task: _Optional[str] = ..., item: _Optional[int] = ..., attempt: _Optional[int] = ..., names: _Optional[_Iterable[str]] = ..., points: _Optional[int] = ..., raw: _Optional[bool] = ..., after: _Optional[str] = ..., use: _Optional[bool] = ...) -> None: ...

class Series(_message.Message):
    __slots__ = ("workflow", "task", "item", "name", "steps", "values", "times_ms", "variables_json", "gaps", "point_count", "offset", "reused_from")
    WORKFLOW_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ITEM_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    TIMES_MS_FIELD_NUMBER: _ClassVar[int]
    VARIABLES_JSON_FIELD_NUMBER: _ClassVar[int]
    GAPS_FIELD_NUMBER: _ClassVar[int]
    POINT_COUNT_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    REUSED_FROM_FIELD_NUMBER: _ClassVar[int]
    workflow: str
    task: str
    item: int
    name: str
    steps: _containers.RepeatedScalarFieldContainer[int]
    values: _containers.RepeatedScalarFieldContainer[float]
    times_ms: _containers.RepeatedScalarFieldContainer[int]
    variables_json: bytes
    gaps: _containers.RepeatedScalarFieldContainer[int]
    point_count: int
    offset: int
    reused_from: str
    def __init__(self, workflow: _Optional[str] = ..., task: _Optional[str] = ..., item: _Optional[int] = ..., name: _Optional[str] = ..., steps: _Optional[_Iterable[int]] = ..., values: _Optional[_Iterable[float]] = ..., times_ms: _Optional[_Iterable[int]] = ..., variables_json: _Optional[bytes] = ..., gaps: _Optional[_Iterable[int]] = ..., point_count: _Optional[int] = ..., offset: _Optional[int] = ..., reused_from: _Optional[str] = ...) -> None: ...

class SeriesPage(_message.Message):
    __slots__ = ("series", "names", "warnings", "next", "dropped_reason")
    SERIES_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    DROPPED_REASON_FIELD_NUMBER: _ClassVar[int]
    series: _containers.RepeatedCompositeFieldContainer[Series]
    names: _containers.RepeatedScalarFieldContainer[str]
    warnings: _containers.RepeatedScalarFieldContainer[str]
    next: str
    dropped_reason: str
    def __init__(self, series: _Optional[_Iterable[_Union[Series, _Mapping]]] = ..., names: _Optional[_Iterable[str]] = ..., warnings: _Optional[_Iterable[str]] = ..., next: _Optional[str] = ..., dropped_reason: _Optional[str] = ...) -> None: ...
