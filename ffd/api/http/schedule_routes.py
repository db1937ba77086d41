"""The HTTP routes for schedules."""

import codecs
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Body, Int, Scope
from ffd.api.http.validation import validation_error
from ffd.errors import Refusal
from ffd.portable.subworkflow_files import as_text
from ffd.protocol.param_fields import ParamField, param_field
from ffd.protocol.schedule_shapes import DEFAULT_CATCH_UP_MS, ScheduleList, SchedulePage, ScheduleSource, Timetable
from ffd.protocol.shapes import Submission, SubmitResult

IGNORED_BODY_WARNING = (
    'the request body was ignored; to set parameters, send JSON such as {"params": {"NAME": 1}}, '
    "without other fields and within limits.message_bytes"
)


class ScheduleBody(Body):
    """A timetable, and the workflow file to submit with its options.

    Attributes:
        on: In place of `cron`, the name of the workflow whose successes each start a run.
        overlap: `skip`, `allow` or `replace`. The default is `skip`, or `allow` with `on`.
        force: Whether to replace a schedule that another user owns.
    """

    source: str
    cron: str = ""
    on: str = ""
    timezone: str = "UTC"
    overlap: str = ""
    catch_up_ms: Int = DEFAULT_CATCH_UP_MS
    filename: str = "<http>"
    params: dict[str, Any] = {}
    project: str = ""
    priority: Int | None = None
    labels: dict[str, str] = {}
    no_cache: bool = False
    documents: dict[str, str] = {}
    code: str = ""
    force: bool = False


class ListSchedules(Scope):
    after: str = ""


class GetSchedule(Scope):
    source: bool = False


class RemoveSchedule(Scope):
    force: bool = False


class RunSchedule(Scope):
    at: str = ""


class RunScheduleBody(msgspec.Struct, kw_only=True):
    """Parameters that replace the stored ones for this run. A body with any other field is ignored as a whole.

    Attributes:
        params: Typed values.
        params_text: Values as strings, which are converted to their declared types.
    """

    params: dict[str, Any] = {}
    params_text: dict[str, str] = {}


class ScheduleFiles(ScheduleSource, frozen=True, kw_only=True):
    """The files and options of a schedule, as they were submitted, with the files as text."""

    source: str  # type: ignore[assignment]
    documents: dict[str, str] = {}  # type: ignore[assignment]


class ScheduleReply(SchedulePage, frozen=True, kw_only=True):
    """A schedule, with its files and the `fields` of all its parameters if the request has `source=true`."""

    source: ScheduleFiles | None = None
    fields: tuple[ParamField, ...] = ()


async def set_schedule(call: Call) -> SchedulePage:
    body = call.body
    options = {name: getattr(body, name) for name in body.__struct_fields__ if name in Submission.__struct_fields__}
    options |= {
        "source": body.source.encode(),
        "documents": {path: text.encode() for path, text in body.documents.items()},
    }
    timetable = Timetable(body.cron, body.timezone, body.overlap, body.catch_up_ms, body.on)
    submission = Submission(**options)
    return await call.server.schedules.set(call.access, call.path["id"], timetable, submission, force=body.force)


async def list_schedules(call: Call) -> ScheduleList:
    return await call.server.schedules.page(call.access, call.query.project, call.query.after)


async def get(call: Call) -> ScheduleReply:
    page = await call.server.schedules.get(call.access, call.path["id"], call.query.project, source=call.query.source)
    fields = asdict(page)
    if page.source is not None:
        fields["source"] = _with_text_files(page.source)
        with suppress(Refusal):  # A file that is no longer valid must stay readable.
            fields["fields"] = await _param_fields(call, page.source, page.params or {})
    return ScheduleReply(**fields)


async def _param_fields(call: Call, stored: ScheduleSource, values: dict[str, Any]) -> tuple[ParamField, ...]:
    given = {name: value for name, value in asdict(stored).items() if name in Submission.__struct_fields__}
    params = await call.server.submitter.declared_params(Submission(**given), call.access.team)
    return tuple(
        param_field(param.name, msgspec.to_builtins(param), values.get(param.name, param.default)) for param in params
    )


def _with_text_files(stored: ScheduleSource) -> ScheduleFiles:
    fields = asdict(stored)
    fields["source"] = as_text(stored.source)
    fields["documents"] = {path: as_text(content) for path, content in stored.documents.items()}
    return ScheduleFiles(**fields)


async def pause(call: Call) -> SchedulePage:
    return await call.server.schedules.pause(call.access, call.path["id"], call.query.project)


async def resume(call: Call) -> SchedulePage:
    return await call.server.schedules.resume(call.access, call.path["id"], call.query.project)


async def run(call: Call) -> SubmitResult:
    name, query, body = call.path["id"], call.query, _run_body(call.body)
    given = body or RunScheduleBody()
    result = await call.server.schedules.run(
        call.access, name, query.project, call.key, query.at, params=given.params, params_text=given.params_text
    )
    return result if body else replace(result, warnings=(*result.warnings, IGNORED_BODY_WARNING))


def _run_body(data: bytes | None) -> RunScheduleBody | None:
    """Decode the parameters of an extra run. Return None for a body that is about something else.

    A webhook's payload can have `params` of its own, as in `{"event": "model.registered", "params": {"lr": 0.1}}`, and
    can be too large to read, which makes `data` None. The content type does not count, because `curl -d` sends JSON as
    a form.
    """
    if data is None:
        return None
    try:
        fields = msgspec.json.decode(data.removeprefix(codecs.BOM_UTF8) or b"{}", type=dict[str, Any])
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    given = {name: fields[name] for name in RunScheduleBody.__struct_fields__ if isinstance(fields.get(name), dict)}
    if fields.keys() - set(RunScheduleBody.__struct_fields__) or (fields and not given):
        return None
    try:
        return msgspec.convert(given, RunScheduleBody)
    except msgspec.ValidationError as error:
        raise validation_error(error, RunScheduleBody, "body") from None


async def remove(call: Call) -> SchedulePage:
    return await call.server.schedules.remove(call.access, call.path["id"], call.query.project, force=call.query.force)


S = f"{PREFIX}/schedules"
SCHEDULE_ROUTES: tuple[Route, ...] = (
    Route("GET", S, "schedules", "List schedules", list_schedules, ScheduleList, ListSchedules),
    Route("POST", S + "/{id}:pause", "pause_schedule", "Pause a schedule", pause, SchedulePage, Scope),
    Route("POST", S + "/{id}:resume", "resume_schedule", "Resume a schedule", resume, SchedulePage, Scope),
    Route(
        "POST",
        S + "/{id}:run",
        "run_schedule",
        "Start an extra run of a schedule",
        run,
        SubmitResult,
        RunSchedule,
        RunScheduleBody,
        decodes_body=True,
    ),
    Route(
        "PUT",
        S + "/{id}",
        "set_schedule",
        "Create or replace a schedule",
        set_schedule,
        SchedulePage,
        body=ScheduleBody,
    ),
    Route("GET", S + "/{id}", "get_schedule", "Get a schedule", get, ScheduleReply, GetSchedule),
    Route("DELETE", S + "/{id}", "remove_schedule", "Delete a schedule", remove, SchedulePage, RemoveSchedule),
)
