"""The HTTP route for the files from which a run was started."""

from typing import Any

import msgspec

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Scope
from ffd.api.operations.run_source import run_source
from ffd.portable.subworkflow_files import as_text
from ffd.protocol.param_fields import ParamField, param_field


class SourceReply(msgspec.Struct, kw_only=True):
    """The files and parameters of a run. After a retry or restart with another file, they are the latest ones.

    Attributes:
        filename, format, source, documents: The submitted files, as in a submission.
        declared_params: The declaration of each parameter, with its `type` and any `default`, `enum` or limits.
        params: The run's value of each parameter.
        is_python: Whether a Python function built `source`.
        command: The command of a one-line job, quoted as for a shell, or "" for another run.
        fields: The parameters as a form shows them.
        directory: Where the caller's own run ran without a code snapshot, or "". It is the `base_dir` of a repeat
            with `here`.
    """

    filename: str
    format: str
    source: str
    documents: dict[str, str]
    declared_params: dict[str, Any]
    params: dict[str, Any]
    is_python: bool
    command: str = ""
    fields: list[ParamField] = []
    directory: str = ""


async def get_source(call: Call) -> SourceReply:
    workflow = await call.access.locate(call.path["id"], call.query.project)
    files = await run_source(call.access, str(workflow), "")
    fields = msgspec.structs.asdict(files)
    fields["source"] = as_text(files.source)
    fields["documents"] = {path: as_text(content) for path, content in files.documents.items()}
    reply = SourceReply(**fields)
    reply.fields = [param_field(name, each, files.params.get(name)) for name, each in files.declared_params.items()]
    row = (await call.access.engine.stored_run(workflow)).row
    if row.by == call.access.principal.name and not row.code:
        reply.directory = row.base_dir
    return reply


SOURCE_ROUTE = Route(
    "GET", PREFIX + "/workflows/{id}/source", "spec", "Get the submitted files and the parameters", get_source,
    SourceReply, Scope,
)  # fmt: skip
