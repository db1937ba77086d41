"""Submit the workflow of `ffd shell`.

`idle` is how long the shell may stay unused. A *trial* is a shell that runs one command, as in `ffd shell -- COMMAND`.
"""

from msgspec.structs import replace

from ffd.client.client import Client, submit_result
from ffd.proto.ffd.v1 import workflows_pb2 as pb
from ffd.protocol.shapes import Submission, SubmitResult
from ffd.protocol.trial import SharedPlaces


async def submit_shell(
    client: Client,
    submission: Submission,
    idle: str,
    ref: str = "",
    task: str = "",
    item: int = -1,
    *,
    is_trial: bool = False,
) -> SubmitResult:
    """Submit a shell. The submission is a JSON workflow file without tasks, and `ref` names a task to reproduce."""
    return submit_result(await _call(client, submission, idle, ref, task, item, is_trial))


async def review_trial(
    client: Client, submission: Submission, idle: str, ref: str = "", task: str = "", item: int = -1
) -> SharedPlaces:
    """Check a shell for one command without submitting it, and return the places that it would share with `ref`."""
    await client._require_supported()
    reply = await _call(client, replace(submission, dry_run=True), idle, ref, task, item, is_trial=True)
    return SharedPlaces(reply.shared.ref, tuple(reply.shared.places), reply.shared.checkpoint)


async def _call(
    client: Client, submission: Submission, idle: str, ref: str, task: str, item: int, is_trial: bool
) -> pb.SubmitReply:
    request = pb.SubmitShellRequest(
        submission=client._submit_request(submission),
        idle=idle,
        ref=ref,
        project=client._project,
        task=task,
        item=item if item >= 0 else None,
        is_trial=is_trial,
    )
    request.submission.source = submission.source
    request.submission.submitter_env.update(client._submitter_env())
    reply: pb.SubmitReply = await client._call_workflows("SubmitShell", request)
    return reply
