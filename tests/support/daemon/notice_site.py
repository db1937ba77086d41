"""A daemon on a virtual clock that sends its notices to a real SMTP server."""

import asyncio
from contextlib import asynccontextmanager

import anyio
import anyio.to_thread
from msgspec.structs import replace

from ffd.api.access import Access
from ffd.api.limits import ApiLimits
from ffd.api.operations.notices import Notices
from ffd.daemon.app import Daemon
from ffd.daemon.notices.sink import NoticeSinkType
from ffd.plugins.ports import Principal
from ffd.plugins.support.export_settings import ExportSettings, SinkSettings
from support.daemon.world import World, submit, task

MINUTE_S, HOUR_S = 60, 3_600
ASKED = {"ffd-notify": "start,problem,end"}


def run_threads_inline(monkeypatch):
    """Run blocking calls on the event loop. Otherwise, the virtual clock would jump to their timeouts."""

    async def inline(function, *arguments, **options):
        return function(*arguments)

    monkeypatch.setattr(anyio.to_thread, "run_sync", inline)
    monkeypatch.setattr(asyncio, "to_thread", inline)


def job(duration="1s", exit_code=0, name="main", needs=(), **options):
    env = {"VIRTUAL_DURATION": duration, "VIRTUAL_EXIT": str(exit_code), **options.pop("env", {})}
    return task(name, *needs, env=env, **options)


class Site:
    """The daemon, and the auth plugin that knows its users. Everybody may use all projects, unless `projects` says."""

    def __init__(self, mailbox, **sink):
        self.world, self.mailbox, self.sink, self.projects = World(), mailbox, sink, {}

    async def lookup(self, name, groups):
        return Principal(name, projects=self.projects.get(name, ("*",)))

    @asynccontextmanager
    async def running(self, *, is_killed=False, **changes):
        """Run a daemon during the block. If it `is_killed`, it cannot save anything at the end."""
        deps, notices = replace(self.world.deps(), **changes), NoticeSinkType()
        export = ExportSettings(sinks=(SinkSettings(**self.mailbox.sink(**self.sink)),))
        daemon_settings = replace(deps.settings.daemon, public_url="https://ffd.test", runtime="virtual")
        settings = replace(deps.settings, plugins={"export": export}, daemon=daemon_settings)
        deps = replace(deps, settings=settings, sink_types={"user-notices": notices})
        self.daemon = Daemon(deps)
        self.engine = self.daemon.engine
        notices.attach(deps, self.engine, self)
        async with anyio.create_task_group() as group:
            group.start_soon(self.daemon.run)
            await self.daemon.entered.wait()
            await anyio.sleep(2)
            yield self
            group.cancel_scope.cancel() if is_killed else self.daemon.stop()

    async def notify(self, user="ana", ref="", *, mine=False, on=None):
        access = Access(self.engine, await self.lookup(user, ()), ApiLimits(), "notify")
        return await Notices().notify(access, str(ref), "", mine, on)

    async def submit(self, *tasks, by="ana", **options):
        return (await submit(self.daemon, *(tasks or [job()]), by=by, **options)).workflow

    async def latest(self, user="ana"):
        return (await self.notify(user)).deliveries[0]

    def status(self):
        return self.engine.export().statuses()[0]
