"""A daemon that exports its events to a fake broker."""

import msgspec

from ffd.host.config.settings import Retention
from ffd.plugins.event_sink import SinkSettings, SinkTraits
from ffd.plugins.support.export_settings import ExportSettings
from support.daemon.world import ended, submit

HOUR_S = 3_600
URL = "fake://me:hunter2@host/a-secret-path"


class Broker:
    """A server that drops repeated keys. It is also the sink's class, and the sink."""

    def __init__(self, knows_last=True):
        self.messages, self.knows_last = [], knows_last
        self.connect_count = 0
        self.on_connect = self.on_message = self.after_batch = nothing

    def traits(self, settings):
        return SinkTraits(batch_count=7)

    def __call__(self, settings, context):
        self.settings, self.context = settings, context
        return self

    async def connect(self):
        self.connect_count += 1
        await self.on_connect()

    async def last_key(self):
        return (self.messages[-1].key if self.messages else "") if self.knows_last else None

    async def send(self, messages):
        assert 0 < len(messages) <= 7
        for message in messages:
            await self.on_message(message)
            if not (self.knows_last and any(message.key == held.key for held in self.messages)):
                self.messages.append(message)
        await self.after_batch()

    async def close(self):
        pass

    def events(self):
        return list({message.key: message.event for message in self.messages}.values())


async def nothing(*args):
    pass


def daemon_of(world, *, store=None, retention=None, options=None, **brokers):
    deps = world.deps(store=store)
    sinks = [SinkSettings(name=name, kind=name, **{"url": URL} | (options or {})) for name in brokers]
    export = ExportSettings(retention_wait_ms=2 * HOUR_S * 1000, sinks=tuple(sinks))
    settings = msgspec.structs.replace(deps.settings, plugins={"export": export}, retention=retention or Retention())
    return world.daemon(msgspec.structs.replace(deps, settings=settings, sink_types=brokers))


async def finish(daemon, *tasks, **options):
    accepted = await submit(daemon, *tasks, **options)
    await ended(daemon, accepted.workflow)
    return accepted.workflow


def status(daemon):
    return daemon.engine.export().statuses()[0]
