"""Encode ffd errors as gRPC statuses and HTTP problem details.

Over gRPC, an error is sent as an `ErrorDetail` inside `google.rpc.Status` (see errors.proto), and the client converts
it back to an exception. Over HTTP, an error is sent as an RFC 9457 JSON object.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgspec
from grpclib.const import Status
from grpclib.encoding.base import StatusDetailsCodecBase
from grpclib.exceptions import GRPCError

from ffd.errors import FfdError, PluginError, Refusal, Unanswered, Unavailable
from ffd.proto.ffd.v1 import errors_pb2

if TYPE_CHECKING:
    from ffd.compiler.diagnostics import Fault

CODES: dict[str, tuple[Status, int]] = {
    "invalid": (Status.INVALID_ARGUMENT, 400),
    "output": (Status.INVALID_ARGUMENT, 400),
    "expression": (Status.INVALID_ARGUMENT, 400),
    "unauthenticated": (Status.UNAUTHENTICATED, 401),
    "forbidden": (Status.PERMISSION_DENIED, 403),
    "not_found": (Status.NOT_FOUND, 404),
    "conflict": (Status.FAILED_PRECONDITION, 409),
    "superseded": (Status.FAILED_PRECONDITION, 409),
    "limit": (Status.RESOURCE_EXHAUSTED, 429),
    "plugin": (Status.INTERNAL, 500),
    "internal": (Status.INTERNAL, 500),
    "unsupported": (Status.UNIMPLEMENTED, 501),
    "unavailable": (Status.UNAVAILABLE, 503),
    "fenced": (Status.UNAVAILABLE, 503),
    "storage_full": (Status.RESOURCE_EXHAUSTED, 507),
}
HTTP_TOO_LARGE = 413
HTTP_BAD_DOCUMENT = 422
MESSAGE_CHARS = 1_000  # maximum length of each string in an error
DETAIL_BYTES = 4_500  # size budget per error: trailers are base64-encoded, and many clients limit them to 8 KiB
_FORWARDED_DETAIL_BYTES = 2_800  # nginx's default limit is 4 KiB


class DocumentRefusal(Refusal):
    """The error raised when a workflow file is invalid.

    Attributes:
        faults: The validation errors, in file order. The exception's message describes the first one.
    """

    def __init__(self, faults: tuple[Fault, ...], filename: str = "") -> None:
        first = faults[0]
        filename = first.file or filename
        column = "" if first.is_in_python else f":{first.column}"
        location = f"{filename}:{first.line}{column}: " if first.line else f"{filename}: "
        path = f"{first.path}: " if first.path else ""
        more = f" (and {len(faults) - 1} more)" if len(faults) > 1 else ""
        super().__init__(
            f"{location if filename else ''}{path}{first.message}{more}", field=first.path, hint=first.hint
        )
        self.faults = faults


# -------------------------------------------------------------------------------------------------------------- HTTP


class Problem(msgspec.Struct, kw_only=True, omit_defaults=True):
    """An error response in the RFC 9457 problem details format, with additional ffd fields.

    For an invalid workflow file, `faults` lists all errors, and `line`, `column` and `path` locate the first one.
    """

    type: str
    title: str
    status: int
    detail: str
    code: str
    field: str = ""
    hint: str = ""
    line: int = 0
    column: int = 0
    path: str = ""
    faults: tuple[Any, ...] = ()
    retry_after_ms: int = 0


def problem(error: FfdError) -> Problem:
    details = Problem(
        type=f"urn:ffd:error:{error.code}",
        title=error.code.replace("_", " "),
        status=http_status(error),
        detail=error.message,
        code=error.code,
        field=error.field,
        hint=error.hint,
        retry_after_ms=error.retry_after_ms,
    )
    if isinstance(error, DocumentRefusal):
        first = error.faults[0]
        details.line, details.column, details.path, details.faults = first.line, first.column, first.path, error.faults
    return details


def http_status(error: FfdError) -> int:
    if isinstance(error, DocumentRefusal):
        return HTTP_BAD_DOCUMENT
    if error.code == "limit" and error.field.endswith("_bytes"):
        return HTTP_TOO_LARGE
    return _statuses(error)[1]


def _statuses(error: FfdError) -> tuple[Status, int]:
    return CODES.get("limit" if error.retry_after_ms else error.code, CODES["internal"])


# -------------------------------------------------------------------------------------------------------------- gRPC


def to_grpc(error: FfdError, *, is_forwarded: bool = False) -> GRPCError:
    """Convert an ffd error to the `GRPCError` that a handler should raise."""
    status, _ = _statuses(error)
    detail = to_detail(error, limit_bytes=_FORWARDED_DETAIL_BYTES if is_forwarded else DETAIL_BYTES)
    return GRPCError(status, error.message[:MESSAGE_CHARS], detail)


def from_grpc(error: GRPCError) -> FfdError:
    """Convert a `GRPCError` back to the ffd error that the server raised.

    If the status has no ffd error details, return the closest equivalent.
    """
    if isinstance(error.details, errors_pb2.ErrorDetail):
        return from_detail(error.details)
    message = error.message or error.status.name.lower()
    if error.status is Status.UNAVAILABLE:
        return Unavailable(message)
    if error.status is Status.DEADLINE_EXCEEDED:
        return Unanswered("the daemon did not answer in time")
    if message == "Missing content-type header":  # how grpclib reports an unknown method
        return Refusal("the daemon does not know this request", code="unsupported", hint="upgrade the daemon")
    for code, (status, _) in CODES.items():
        if status is error.status and code not in ("plugin", "internal"):
            return Refusal(message, code=code)
    return FfdError(f"the daemon failed: {message}", hint="see the daemon's log for details")


def to_detail(error: FfdError, *, limit_bytes: int = DETAIL_BYTES) -> errors_pb2.ErrorDetail:
    detail = errors_pb2.ErrorDetail(
        code=error.code,
        message=error.message[:MESSAGE_CHARS],
        field=error.field[:MESSAGE_CHARS],
        hint=error.hint[:MESSAGE_CHARS],
        retry_after_ms=error.retry_after_ms,
    )
    if isinstance(error, DocumentRefusal):
        detail.faults.extend(_diagnostics_within(error.faults, limit_bytes - 2 * len(detail.message)))
    return detail


def from_detail(detail: errors_pb2.ErrorDetail) -> FfdError:
    if detail.faults:
        from ffd.compiler.diagnostics import Fault

        faults = tuple(Fault(f.message, f.path, f.line, f.column, f.hint, f.code, f.file) for f in detail.faults)
        refusal = DocumentRefusal(faults)
        refusal.message, refusal.args = detail.message, (detail.message,)
        return refusal
    kind = {"unavailable": Unavailable, "fenced": Unavailable, "plugin": PluginError, "internal": FfdError}
    error = kind.get(detail.code, Refusal)(detail.message, code=detail.code, field=detail.field, hint=detail.hint)
    error.retry_after_ms = detail.retry_after_ms
    return error


def _diagnostics_within(faults: Iterable[Fault], limit_bytes: int) -> list[errors_pb2.Fault]:
    """Convert as many validation errors to protobuf messages as fit in `limit_bytes`.

    If any errors are omitted, a final message gives their number, e.g. "and 12 more errors".
    """
    included: list[errors_pb2.Fault] = []
    size = 0
    messages = [_diagnostic_to_proto(fault) for fault in faults]
    for message in messages:
        size += message.ByteSize() + 4
        if size > limit_bytes:
            more = f"and {len(messages) - len(included)} more errors"
            included.append(errors_pb2.Fault(code="more", message=more, hint="run `ffd lint` to see all errors"))
            break
        included.append(message)
    return included


def _diagnostic_to_proto(fault: Fault) -> errors_pb2.Fault:
    return errors_pb2.Fault(
        code=fault.code,
        message=fault.message[:MESSAGE_CHARS],
        path=fault.path[:MESSAGE_CHARS],
        hint=fault.hint[:MESSAGE_CHARS],
        line=fault.line,
        column=fault.column,
        file=fault.file,
    )


class DetailsCodec(StatusDetailsCodecBase):
    """A codec for gRPC trailers that carry a `google.rpc.Status` with one `ErrorDetail`.

    It avoids a dependency on the googleapis package.
    """

    def encode(self, status: Status, message: str | None, details: Any) -> bytes:
        rpc_status = errors_pb2.Status(code=status.value, message=message or "")
        if details is not None:
            rpc_status.details.add().Pack(details)
        return bytes(rpc_status.SerializeToString())

    def decode(self, status: Status, message: str | None, data: bytes) -> errors_pb2.ErrorDetail | None:
        detail = errors_pb2.ErrorDetail()
        for packed in errors_pb2.Status.FromString(data).details:
            if packed.Unpack(detail):
                return detail
        return None
