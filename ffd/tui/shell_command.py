"""Choose the `ffd` command that opens a shell for the selected workflow, task or item."""

from typing import NamedTuple

from ffd.client.client import Client
from ffd.core.model import TERMINAL
from ffd.display import refs
from ffd.errors import Refusal
from ffd.protocol.shapes import SHELL_LABEL


class ShellCommand(NamedTuple):
    """The arguments for `ffd`, and the question to ask first if the command requests resources."""

    arguments: tuple[str, ...]
    question: str = ""


async def shell_command(client: Client, target: refs.Target) -> ShellCommand:
    """Return `ffd exec` for something that is running, and `ffd shell` for something that has ended.

    Raises `Refusal` for anything else.
    """
    workflow = await client.get(target.workflow)
    state, counts = workflow.state, workflow.counts
    if SHELL_LABEL in workflow.labels:
        question = f"Open a new shell with the files of {workflow.handle}?" if state in TERMINAL else ""
        return ShellCommand(("shell", str(workflow.id)), question)
    ref, label = str(workflow.id), refs.format_ref(workflow.handle, target.task, target.item)
    if target.item >= 0:
        for item in await client.items(ref, target.task, after=target.item - 1, limit=1):
            state, counts = item.state, {item.state: 1}
    elif target.task:
        async for task in client.all_tasks(ref):
            if task.name == target.task:
                state, counts = task.state, task.counts
    if counts.get("running"):
        return ShellCommand(("exec", refs.format_ref(ref, *target[1:])))
    if state not in TERMINAL:
        raise Refusal(f"{label} is not running", hint="press w to see why")
    question = f"Open a new shell with the code and inputs of {label}? It requests the task's resources."
    return ShellCommand(("shell", refs.format_ref(ref, target.task, target.item)), question)
