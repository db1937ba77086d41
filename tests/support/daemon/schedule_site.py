"""Daemons that run schedules in virtual time, and two users of the project `lab`."""

from contextlib import asynccontextmanager

import anyio

from ffd.api.access import Access
from ffd.api.operations.schedules import Schedules
from ffd.api.submit.submission import Submitter
from ffd.daemon.jobs.schedule_runner import ScheduleRunner
from ffd.host.config.limits import Limits
from ffd.plugins.ports import Capabilities, Principal
from ffd.plugins.store.memory import MemoryStore
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission
from support.daemon.world import World

SHORT = Submission(source=b"{name: w, tasks: {t: {run: a}}}", project="lab")


class Users:
    def __init__(self):
        self.known = {name: Principal(name, projects=("lab",)) for name in ("first", "second")}

    async def lookup(self, name, groups):
        return self.known.get(name)


class Site(World):
    """A world with users, whose daemons run schedules."""

    def __init__(self):
        super().__init__()
        self.users = Users()

    def set_time(self, at_ms):
        self.clock.wall_shift_ms += at_ms - self.clock.wall_ms()

    @asynccontextmanager
    async def serving(self, store=None, limits=None, runs=True, keeps_checkpoints=True):
        deps, limits = self.deps(store), limits or Limits()
        async with self.daemon(deps) as daemon, anyio.create_task_group() as group:
            self.engine = daemon.engine
            submitter = self.submitter = Submitter(
                limits, Capabilities(inherits_env=True, keeps_checkpoints=keeps_checkpoints)
            )
            self.schedules = Schedules(daemon.engine, submitter, self.users, limits, self.clock.wall_ms)
            self.runner = ScheduleRunner(deps, daemon.engine, self.schedules)
            self.access = lambda name="first": Access(daemon.engine, self.users.known[name], limits, "set_schedule")
            if runs:
                group.start_soon(self.runner.run)
            yield daemon
            group.cancel_scope.cancel()

    async def set(self, cron="", submission=SHORT, name="s", **options):
        return await self.schedules.set(self.access(), name, Timetable(cron, **options), submission)

    async def submit(self, source, by="first", project="lab"):
        """Submit a workflow file, and return the run's ID."""
        return (await self.submitter.submit(self.access(by), Submission(source=source, project=project))).workflow

    async def outcomes(self):
        return [each.outcome for each in (await self.schedules.get(self.access("second"), "s", "")).history][::-1]

    async def events(self, kind):
        entries = await MemoryStore(self.database).read_story((0, 0), limit=10**6)
        return [event for entry in entries for event in entry.events if isinstance(event, kind)]
