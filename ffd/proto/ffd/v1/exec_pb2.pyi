from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReplicaRef(_message.Message):
    __slots__ = ("ref", "project", "task", "item", "attempt", "rank", "role", "is_lead")
    REF_FIELD_NUMBER: _ClassVar[int]
    PROJECT_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    ITEM_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    IS_LEAD_FIELD_NUMBER: _ClassVar[int]
    ref: str
    project: str
    task: str
    item: int
    attempt: int
    rank: int
    role: str
    is_lead: bool
    def __init__(self, ref: _Optional[str] = ..., project: _Optional[str] = ..., task: _Optional[str] = ..., item: _Optional[int] = ..., attempt: _Optional[int] = ..., rank: _Optional[int] = ..., role: _Optional[str] = ..., is_lead: _Optional[bool] = ...) -> None: ...

class TerminalSize(_message.Message):
    __slots__ = ("rows", "columns")
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COLUMNS_FIELD_NUMBER: _ClassVar[int]
    rows: int
    columns: int
    def __init__(self, rows: _Optional[int] = ..., columns: _Optional[int] = ...) -> None: ...

class ExecRequest(_message.Message):
    __slots__ = ("replica", "argv", "all_ranks", "term", "terminal", "stdin", "close_input", "session")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    ARGV_FIELD_NUMBER: _ClassVar[int]
    ALL_RANKS_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    TERMINAL_FIELD_NUMBER: _ClassVar[int]
    STDIN_FIELD_NUMBER: _ClassVar[int]
    CLOSE_INPUT_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    argv: _containers.RepeatedScalarFieldContainer[str]
    all_ranks: bool
    term: str
    terminal: TerminalSize
    stdin: bytes
    close_input: bool
    session: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., argv: _Optional[_Iterable[str]] = ..., all_ranks: _Optional[bool] = ..., term: _Optional[str] = ..., terminal: _Optional[_Union[TerminalSize, _Mapping]] = ..., stdin: _Optional[bytes] = ..., close_input: _Optional[bool] = ..., session: _Optional[str] = ...) -> None: ...

class ExecResponse(_message.Message):
    __slots__ = ("rank", "stdout", "stderr", "exit_code", "error")
    RANK_FIELD_NUMBER: _ClassVar[int]
    STDOUT_FIELD_NUMBER: _ClassVar[int]
    STDERR_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    rank: int
    stdout: bytes
    stderr: bytes
    exit_code: int
    error: str
    def __init__(self, rank: _Optional[int] = ..., stdout: _Optional[bytes] = ..., stderr: _Optional[bytes] = ..., exit_code: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class PortForwardRequest(_message.Message):
    __slots__ = ("replica", "port", "check_only", "data", "close_input", "session")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    PORT_FIELD_NUMBER: _ClassVar[int]
    CHECK_ONLY_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    CLOSE_INPUT_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    port: int
    check_only: bool
    data: bytes
    close_input: bool
    session: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., port: _Optional[int] = ..., check_only: _Optional[bool] = ..., data: _Optional[bytes] = ..., close_input: _Optional[bool] = ..., session: _Optional[str] = ...) -> None: ...

class PortForwardResponse(_message.Message):
    __slots__ = ("replica", "name", "data")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    name: str
    data: bytes
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., name: _Optional[str] = ..., data: _Optional[bytes] = ...) -> None: ...

class CopyRequest(_message.Message):
    __slots__ = ("replica", "path", "from_checkpoint", "session")
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    FROM_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    replica: ReplicaRef
    path: str
    from_checkpoint: bool
    session: str
    def __init__(self, replica: _Optional[_Union[ReplicaRef, _Mapping]] = ..., path: _Optional[str] = ..., from_checkpoint: _Optional[bool] = ..., session: _Optional[str] = ...) -> None: ...

class CopyResponse(_message.Message):
    __slots__ = ("data",)
    DATA_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    def __init__(self, data: _Optional[bytes] = ...) -> None: ...

class RenewRequest(_message.Message):
    __slots__ = ("session",)
    SESSION_FIELD_NUMBER: _ClassVar[int]
    session: str
    def __init__(self, session: _Optional[str] = ...) -> None: ...

class RenewResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
