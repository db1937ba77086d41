"""Light stand-ins for the processes of tasks. Thousands of them share one event loop.

Each one is the SDK's real session with its own connection, so it reports, retries and follows redirects as a task does.
Run the tasks themselves on the virtual runtime, and give the daemon a `token_keys_file`, so that tokens can be minted:

    token = task_token(keys_file, AttemptId(workflow, "train", 0, 1))
    process = StandIn("grpcs://127.0.0.1:7443", token, rank=3, local_rank=5)    # needs FFD_CA, as a task does
    process.progress(step, loss=0.3)
    await process.save_checkpoint({"step": step})
    await process.close()
"""

import asyncio
import json
import math
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any, cast

from ffd.api.auth.authz import TokenMinter
from ffd.core.model import AttemptId
from ffd.runner.daemon_link import MAX_POLL_S, WAIT_S
from ffd.sdk.context import read_env
from ffd.sdk.reporting.points import PointBuffer
from ffd.sdk.retry import SystemClock
from ffd.sdk.task_api.json_transport import TASK, JsonTransport
from ffd.sdk.task_api.link import TRY_TIMEOUT_S, Link
from ffd.sdk.task_api.live import Live
from ffd.sdk.task_api.session import Inputs
from ffd.sdk.task_api.transport import Transport
from ffd.sdk.thread import LoopThread
from ffd.sdk.values import Progress

TOKEN_LIFE_S = 86_400


def task_token(keys_file: Path, attempt: AttemptId) -> str:
    """Mint the token of an attempt, for a daemon whose `daemon.token_keys_file` is `keys_file`."""
    return TokenMinter(keys_file.read_bytes().split()[0], time.time).mint(attempt, time.time() + TOKEN_LIFE_S)


class _RunningLoop:
    """The running event loop, in place of a session's background thread."""

    def submit(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return asyncio.create_task(work)

    def post(self, callback: Callable[[], object]) -> None:
        asyncio.get_running_loop().call_soon(callback)


class StandIn:
    """One process of a task. Create it inside an event loop. Its calls raise the SDK's errors, such as `Superseded`.

    Args:
        rank: The rank of its replica.
        local_rank: Its index in that replica.
        grpc: Whether it uses gRPC, as with the `ffd` package installed, or HTTP, as with the standalone SDK.
    """

    def __init__(self, address: str, token: str, rank: int = 0, local_rank: int = 0, *, grpc: bool = False) -> None:
        self._env = read_env({"FFD_ADDRESS": address, "FFD_TOKEN": token, "FFD_TASK": "t", "FFD_RANK": str(rank)})
        self.session = Live(self._env, thread=cast(LoopThread, _RunningLoop()))
        self.session._points = PointBuffer(process=local_rank)
        self.session._link._wire = (Transport if grpc else JsonTransport)(address, token, rank)

    def progress(self, step: int, total: int | None = None, **metrics: float | str) -> None:
        self.session.progress(Progress(step, total, metrics))

    def should_stop(self) -> bool:
        """Poll for a stop request as in a pod, where the daemon delivers it."""
        self.session.listen_for_stop()
        return bool(self.session.stop.reason())

    async def inputs(self) -> Inputs:
        return await self.session.inputs()

    async def set_output(self, name: str, value: Any) -> None:
        await self._call(self.session.set_output(name, json.dumps(value)))

    async def save_checkpoint(self, value: dict[str, Any]) -> bool:
        return bool(await self._call(self.session.save_checkpoint(json.dumps(value))))

    async def load_checkpoint(self) -> dict[str, Any] | None:
        return await self.session.load_checkpoint()

    async def barrier(self, name: str) -> None:
        await self.session.barrier(name, None)

    async def wait_for_gang(self, phase: str, parts: dict[str, str] | None = None) -> list[dict[str, str]]:
        """Report "ready" or "finished" and wait, with the requests of the task wrapper and on their own connection."""
        link = Link(self._env, SystemClock(), self.session.stop, WAIT_S + TRY_TIMEOUT_S)
        link._wire = wire = JsonTransport(self._env.address, self._env.token, self._env.rank)
        body = json.dumps({"rank": self._env.rank, "phase": phase, "parts": parts or {}})
        try:
            while True:
                state = await link.call(
                    lambda _, try_s: wire._request("POST", f"{TASK}/phase", body, try_s, wait_s=WAIT_S), math.inf
                )
                if state["proceed"]:
                    return list(state["parts"])
                await asyncio.sleep(MAX_POLL_S)
        finally:
            await link.close()

    async def close(self, *, flush: bool = True) -> None:
        """Exit, after sending what is pending. Without `flush`, end as if killed."""
        await asyncio.sleep(0)
        self.session._background.cancel()
        try:
            if flush:
                await self.session._flush()
        finally:
            await self.session._link.close()

    async def _call(self, work: Coroutine[Any, Any, Any]) -> Any:
        await asyncio.sleep(0)  # a new session creates its locks in the next iteration of the loop
        return await work
