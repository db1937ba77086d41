"""An API server with a blob store."""

from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from anyio.from_thread import start_blocking_portal

import ffd
import ffd.aio
from ffd.core.model import AttemptId
from ffd.daemon.bootstrap import running
from ffd.errors import Refusal
from ffd.host.config import settings
from ffd.plugins.auth.tokens import add_token
from ffd.sdk.blob_store.client import BlobClient


@contextmanager
def serving(directory, blobs=None, **more):
    """Run a daemon in a thread. It has tokens for a writer and a reader of project `a`, and a writer of `b`."""
    path, seen = directory / "tokens.toml", SimpleNamespace(state=directory / "state")
    seen.tokens = {
        name: add_token(path, name, [project], False, [permission])
        for name, project, permission in (("writer", "a", "write"), ("reader", "a", "read"), ("other", "b", "write"))
    }
    daemon = {"state_dir": str(seen.state), "tokens_file": str(path), "listen": [f"unix:{directory}/s"]}
    tables = {"daemon": daemon | more, "blobs": blobs or {}, "telemetry": {"log_level": "error"}}

    async def keep(deps):
        seen.deps = deps
        return deps

    started = running(settings.build(tables, "test"), keep)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(started) as handle:
        seen.address, seen.engine, seen.call = handle.address, handle.engine, portal.call
        seen.client = lambda user="writer", project="a": BlobClient(seen.address, seen.tokens[user], project, 0)
        seen.connect = lambda user="writer": ffd.connect(seen.address, token=seen.tokens[user], project="a")
        yield seen


@contextmanager
def running_task(daemon):
    """Yield the token of a running attempt in project `a`."""
    run = daemon.connect().submit({"tasks": {"t": {"run": "echo started; sleep 600"}}})
    try:
        next(run.follow())
        yield daemon.deps.mint(AttemptId(run._calls.workflow, "t", 0, 1))
    finally:
        run.cancel()
        run.wait()


def refusal(call, *args, **kwargs):
    with pytest.raises(Refusal) as raised:
        call(*args, **kwargs)
    return raised.value
