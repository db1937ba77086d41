"""The HTTP route for the files from which a run was started."""

from __future__ import annotations

from typing import Any

import msgspec

from ffd._portable.subworkflow_files import as_text
from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Scope
from ffd.api.operations.run_source import run_source


class SourceReply(msgspec.Struct, kw_only=True):
    """The files and parameters of a run. After a retry or restart with another file, they are the latest ones.

    Attributes:
        filename, format, source, documents: The submitted files, as in a submission.
        declared_params: The declaration of each parameter, with its `type` and any `default`, `enum` or limits.
        params: The run's value of each parameter.
        is_python: Whether a Python function built `source`.
        command: The command of a one-line job, quoted as for a shell, or "" for another run.
    """

    filename: str
    format: str
    source: str
    documents: dict[str, str]
    declared_params: dict[str, Any]
    params: dict[str, Any]
    is_python: bool
    command: str = ""


async def get_source(call: Call) -> SourceReply:
    files = await run_source(call.access, call.path["id"], call.query.project)
    fields = msgspec.structs.asdict(files)
    fields["source"] = as_text(files.source)
    fields["documents"] = {path: as_text(content) for path, content in files.documents.items()}
    return SourceReply(**fields)


SOURCE_ROUTE = Route(
    "GET", PREFIX + "/workflows/{id}/source", "spec", "Get the submitted files and the parameters", get_source,
    SourceReply, Scope,
)  # fmt: skip
