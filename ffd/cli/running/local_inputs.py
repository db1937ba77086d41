"""Upload the local inputs of a Python workflow that a command sends. See `ffd.sdk.blob_store.local_inputs`."""

from msgspec.structs import replace

from ffd.client.client import Client
from ffd.client.code_client import blob_client
from ffd.display import terminal
from ffd.errors import Refusal
from ffd.protocol.shapes import Submission
from ffd.sdk.blob_store.local_inputs import LocalInputs, Request, with_stored_inputs, without_local_paths


async def with_local_inputs(
    client: Client, submission: Submission, *, run_project: str = "", is_quiet: bool = False
) -> Submission:
    """Return the submission with the URIs of its local inputs. A dry run only checks that the inputs exist.

    Args:
        run_project: The project of the run that the submission updates, or "" for a new run.
        is_quiet: Whether to omit the line about each input.
    """
    if submission.from_run:
        submission = await _with_inputs_of_original(client, submission)
    request = Request(submission.source.decode(), submission.params, submission.params_text)
    inputs = LocalInputs(request, is_update=bool(run_project))
    if submission.dry_run:
        return submission
    project = run_project
    if inputs.paths and not project:
        project = (await client.submit_one(replace(submission, dry_run=True))).project

    def say(line: str) -> None:
        if not is_quiet:
            _say(line)

    for name in inputs.unset if run_project else ():
        say(f"parameter `{name}` keeps the content that the run has; to send a file again, add -p {name}=PATH")
    sent = await inputs.upload(blob_client(client, project), say)
    return replace(
        submission, source=sent.source.encode(), params=dict(sent.params), params_text=dict(sent.params_text)
    )


async def _with_inputs_of_original(client: Client, submission: Submission) -> Submission:
    """Give a repeat the original's copy of each input that this machine lacks, as after `ffd code get`."""
    try:
        stored = await client.source(submission.from_run)
    except Refusal:  # The run is from before 0.10.0.
        return submission
    source, paths = with_stored_inputs(submission.source.decode(), stored.source)
    for path in paths:
        _say(f"warning: the input {path} does not exist here, so the repeat gets the one of {submission.from_run}")
    return replace(submission, source=source.encode())


async def upload_parameter_files(
    client: Client, project: str, stored: bytes, request: Submission, *, is_quiet: bool = False
) -> Submission:
    """Upload the local inputs that the request's parameters name for the `stored` Python workflow.

    Return the request with their URIs. A dry run only checks that the inputs exist.
    """
    inputs = LocalInputs(Request(without_local_paths(stored), request.params, request.params_text))
    if request.dry_run:
        return request
    sent = await inputs.upload(blob_client(client, project), lambda line: None if is_quiet else _say(line))
    return replace(request, params=dict(sent.params), params_text=dict(sent.params_text))


def _say(line: str) -> None:
    terminal.say(terminal.cell(line))
