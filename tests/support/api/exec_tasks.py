"""Running tasks for the tests of `ffd exec`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from msgspec.structs import replace

from ffd.plugins.ports import Principal
from ffd.proto.ffd.v1 import exec_pb2 as pb
from support.api.scripted import Served, served

USER = Principal("ana", projects=("team",), permissions=("exec",))


@asynccontextmanager
async def with_tasks(directory: Path, **options: object) -> AsyncIterator[Served]:
    """Serve `llm.1` with the running task `train`, the fan-out `eval` whose item 1 runs, and two other tasks."""
    async with served(directory, **options) as daemon:
        engine = daemon.engine
        workflow = engine.add("llm", "team").id
        engine.add_task(workflow, "train")
        engine.add_task(workflow, "eval", 3, fanout=True)
        engine.add_task(workflow, "old")
        for task, item, state in (("eval", 0, "succeeded"), ("eval", 2, "ready"), ("old", 0, "failed")):
            engine.item_pages[workflow, task][item] = replace(engine.item_pages[workflow, task][item], state=state)
        engine.add_task(workflow, "later", 0)
        engine.task_pages[workflow][3] = replace(engine.task_pages[workflow][3], state="waiting")
        engine.task_pages[workflow][2] = replace(engine.task_pages[workflow][2], state="failed")
        yield daemon


async def run(daemon: Served, *argv: str, all_ranks: bool = False, **replica: object) -> list[pb.ExecResponse]:
    responses: list[pb.ExecResponse] = []

    async def receive(response: pb.ExecResponse) -> None:
        responses.append(response)

    first = pb.ExecRequest(replica={"ref": "llm", "task": "train", **replica}, argv=argv, all_ranks=all_ranks)
    async with daemon.client() as client:
        await client._exec(first, None, receive)
    return responses
