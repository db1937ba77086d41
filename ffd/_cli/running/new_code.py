"""Take a new code snapshot for a workflow that keeps its stored definition, as in `ffd retry REF --code DIR`."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from ffd._cli.running.submit import report_snapshot
from ffd._view import terminal
from ffd.client._client import Client
from ffd.client._code_client import attach_snapshot, blob_client
from ffd.errors import Refusal
from ffd.protocol.shapes import CodeRequest, Submission
from ffd.sdk._code.archive import EXPANDED_BYTES, Archive


async def code_only_submission(client: Client, ref: str, directory: str) -> Submission:
    """Upload `directory` as a new snapshot for the workflow `ref`, and return a submission with only that code.

    The stored `code.include` and `code.exclude` select the files. Raise `Refusal` if the workflow has no snapshot, or
    if `directory` has none of the old snapshot's files.
    """
    page = await client.get(ref)
    if not page.code:
        hint = "omit --code, because its tasks read your files directly; to add a snapshot, also pass --with FILE"
        raise Refusal(f"{page.handle} has no code snapshot to replace", code="conflict", hint=hint)
    data = await asyncio.to_thread(blob_client(client, page.project).get, page.code)
    with Archive(data) as archive:
        old_paths = archive.paths
        name, source = next(iter(archive.documents().items()), ("", b""))
    if old_paths and not any(os.path.lexists(os.path.join(directory, path)) for path in old_paths):
        message = f"{directory} has none of the files of {page.handle}, such as {old_paths[0]}"
        raise Refusal(message, field="code", hint="name the directory that was sent as its code")

    # The new snapshot carries the same workflow file as the old one, apart from the code.
    filename = os.path.join(directory, name)
    if name in old_paths or not os.path.isfile(filename):
        filename = ""
    elif await asyncio.to_thread(Path(filename).read_bytes) != source:
        terminal.say(terminal.cell(f"warning: your edits of {name} are ignored; to apply them, add --with {filename}"))

    field = (await client.spec(str(page.id))).get("code") or {}
    rules = CodeRequest("", tuple(field.get("exclude", ())), tuple(field.get("include", ())), EXPANDED_BYTES)
    document = Submission(source=source, filename=filename)
    _, snapshot = await attach_snapshot(client, document, rules, page.project, directory)
    report_snapshot(snapshot)
    return Submission(source=b"", code=snapshot.digest, code_commit=snapshot.commit)
