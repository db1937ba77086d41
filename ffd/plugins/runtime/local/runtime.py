"""The local runtime: replicas are processes of this machine, each in a session of its own, writing straight to files.

The daemon is in no data path and may die at any time. The parent of all these processes is the `warden`, a program that
outlives it: it starts and signals them and notes how they end, so that the next daemon adopts what lives and learns how
the rest ended. The life of a replica here:

    launch -> prepared -> started by the warden -> ended -> what it left behind ended too -> reported -> forgotten

A replica is reported gone when nothing of it is left. The warden ends what its main process leaves behind, also what
hides. After a stop, and when nobody saw the exit, all processes of the machine are searched for its mark (`hunter`).

Everything here runs in the event loop and takes some hundred microseconds; what takes longer is in the warden, and in
threads of `hunter` and `keeper`. Never here: what to run or when (core), system differences (`processes`).
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import signal
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import anyio.lowlevel
import anyio.to_thread
import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node
from ffd.core.reports import AnyReport, InventoryReported, LaunchFailed, ReplicaExited, ReplicaStarted
from ffd.errors import PluginError, Unavailable
from ffd.plugins.ports import Capabilities, Credentials, Found, Reports
from ffd.plugins.pretend import parse_pretend
from ffd.plugins.runtime import exit_report
from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.runtime.local import processes
from ffd.plugins.runtime.local.directory_pool import Folders
from ffd.plugins.runtime.local.machine import this_machine
from ffd.plugins.runtime.local.orphan_killer import OrphanKiller
from ffd.plugins.runtime.local.prepare import STOP, HostContext, inherited, link_sdk, prepare, replica_path
from ffd.plugins.runtime.local.records import Facts, Key, Records, exit_of, name_of
from ffd.plugins.runtime.local.replica import Replica
from ffd.plugins.runtime.local.supervisor_client import SupervisorMessage, WardenLink, start_request
from ffd.plugins.runtime.log_truncation import LogTruncator

LOOK_AGAIN_S = 60.0  # between questions to an nvidia-smi that does not answer
RETRY_S = 0.25  # between tries of what the machine does not let us do now
ANSWER_S = 60.0  # how long the warden may take to say what lives
TURN_COUNT = 64  # entries handled before others get their turn
FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
SPACE_BYTES = 1 << 16  # a little more than what a start writes


_log = logging.getLogger(__name__)


class LocalRuntime:
    """`state_dir` holds `runs/`. `log_bytes`, `output_bytes`, `tail_bytes`: limits per replica. `slot_count`: replicas
    at once, 0 = from the number of processors. `pretend` (`16x8:H100`) replaces this machine's inventory by pretend
    nodes; the processes still run here. `secrets_dir` holds a file NAME/KEY for each secret. Made and used in an event
    loop. Raises PluginError, Refusal (bad `pretend`)."""

    runs_images = False

    @staticmethod
    def capabilities(settings: None) -> Capabilities:
        return Capabilities(is_of_one_machine=True, secrets=("*",))

    def __init__(
        self,
        state_dir: Path,
        *,
        pretend: str = "",
        slot_count: int = 0,
        log_bytes: int = 64 << 20,
        output_bytes: int = 1 << 20,
        tail_bytes: int = 4 << 10,
        secrets_dir: Path | None = None,
    ) -> None:
        self._root = os.path.abspath(f"{state_dir}/runs")
        self._records = Records(self._root)
        self._folders = Folders(self._root)
        self._pretend = parse_pretend(pretend) if pretend else ()
        self._here = HostContext(self._folders, inherited(), secrets_dir=secrets_dir)
        self._slot_count = slot_count
        self._output_bytes = output_bytes
        self._tail_bytes = tail_bytes
        self._boot_id = processes.boot_id()
        self._oom_kill_count = processes.oom_kill_count()  # that are accounted for
        self._replicas: dict[str, Replica] = {}  # by the names of their records
        self._ended: dict[AttemptId, set[int]] = {}  # reported and not yet forgotten: ranks
        self._warden = WardenLink(self._root, self._told, self._warden_lost)
        self._recovering: asyncio.Task[None] | None = None
        self._looking: asyncio.Task[None] | None = None  # for GPUs, while nvidia-smi does not answer
        self._is_full = False  # the disk was, when something was started last
        self._hunter = OrphanKiller()
        self._keeper = LogTruncator(log_bytes)
        self._reports: list[AnyReport] = []  # bounded by the replicas: each has few before its consumer takes them
        self._reports_woken = asyncio.Event()
        try:
            self._records.open()
            self._folders.open()
            link_sdk(self._root)
        except OSError as error:
            raise PluginError(f"cannot use {self._root}: {error.strerror}", hint="choose another --state") from None

    # -------------------------------------------------------------------------------------------------- starting

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        await self._warden.open()
        try:
            for rank in range(len(order.places)):
                self._launch(order, rank, credentials)
                if rank % TURN_COUNT == TURN_COUNT - 1:
                    await anyio.lowlevel.checkpoint()
        except OSError as error:
            raise _unavailable(error) from None
        self._folders.fill()
        os.sched_yield()  # often the warden waits for our processor: what it starts comes before what we do next
        await self._warden.drained()

    def _launch(self, order: Launch, rank: int, credentials: Credentials) -> None:
        """OSError when it cannot be known whether it ran: then nothing is started, nor told."""
        key = (order.attempt, rank)
        replica = self._replicas.get(name_of(key))
        sight = None if replica else self._records.look(key)
        if replica is not None:
            self._tell_started(replica)
        elif sight is not None and sight.facts.is_spent:
            self._find([key], self._tell_started)
        elif order.report_only:
            self._bar(key)
            self._tell_exit(ReplicaExited(*key, kind="node-lost", message="it left no trace here", at_ms=_now_ms()))
        else:
            self._start(order, rank, credentials)

    def _start(self, order: Launch, rank: int, credentials: Credentials) -> None:
        """OSError when the disk is full: that is no fault of a task or a node, and is waited for."""
        replica = self._replica((order.attempt, rank))
        try:
            self._find_space()
            prepared = prepare(self._here, order, rank, credentials(), self._records.path((order.attempt, 0)))
            replica.request = start_request(replica.name, prepared, self._boot_id)
        except Unstartable as fault:
            self._tell(LaunchFailed(*replica.key, "error", str(fault), _now_ms()))
        except OSError as error:
            if error.errno in FULL_ERRNOS:
                self._is_full = True
                raise
            self._tell(exit_report.launch_failed(replica.key, error.errno or 0, _now_ms()))
        else:
            self._replicas[replica.name] = replica
            self._warden.start(replica.request)

    def _find_space(self) -> None:
        """After a full disk: can something be written again? OSError when not."""
        if self._is_full:
            with tempfile.TemporaryFile(dir=self._root) as file:
                file.write(bytes(SPACE_BYTES))
            self._is_full = False

    def _replica(self, key: Key) -> Replica:
        return Replica(key, name_of(key), replica_path(self._root, *key))

    def _tell_started(self, replica: Replica) -> None:
        """Of one that is being started or ended, the rest comes by itself."""
        if not replica.request and not replica.is_over:
            self._tell(ReplicaStarted(*replica.key, _now_ms()))

    # ------------------------------------------------------------------------------------- what the warden tells

    def _told(self, told: SupervisorMessage) -> None:
        replica = self._replicas.get(told.name)
        if replica is None or replica.is_over:
            return  # another daemon's: it hears of it too
        if told.told == "started":
            self._follow(replica, told.pid)
            self._tell_started(replica)
        elif told.told == "ended":
            self._retrying(partial(self._end, told), replica)
        elif told.told == "known":
            self._retrying(self._start_again, replica)
        else:
            self._drop(replica)
            self._is_full = told.errno in FULL_ERRNOS
            self._tell(exit_report.launch_failed(replica.key, told.errno, _now_ms()))

    def _follow(self, replica: Replica, pid: int) -> None:
        replica.pid, replica.request = pid, b""
        self._replicas[replica.name] = replica
        self._keeper.watch(f"{replica.own}.log")

    def _start_again(self, replica: Replica) -> None:
        """The warden did not start it: it ran before, or somebody just looked at its record."""
        sight = self._records.look(replica.key)
        if sight is not None and sight.facts.is_spent:
            self._drop(replica)
            self._find([replica.key], self._tell_started)
        elif replica.request:
            self._warden.start(replica.request)

    def _find(self, keys: Iterable[Key], living: Callable[[Replica], None]) -> asyncio.Future[None]:
        """Ask the warden about replicas that somebody started some time. `living` is called for those that live; the
        others are ended, and reported. The future is done after that."""
        names = {name_of(key): key for key in keys}
        found: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def answered(pids: dict[str, int]) -> None:
            for name, key in names.items():
                replica = self._replicas.get(name) or self._replica(key)
                if name in pids:
                    self._follow(replica, pids[name])
                    living(replica)
                elif not replica.is_over:
                    self._retrying(self._gone_before, replica)
            if not found.done():
                found.set_result(None)

        self._warden.ask(list(names), answered)
        return found

    def _warden_lost(self) -> None:
        self._recovering = asyncio.get_running_loop().create_task(self._recover())

    async def _recover(self) -> None:
        """The warden is gone. Another is asked what lives: nothing, unless only the link was lost. What was being
        started is started again, by its record at most once."""
        while True:
            try:
                await self._warden.open()
                break
            except Unavailable:
                await asyncio.sleep(RETRY_S)
        replicas = list(self._replicas.values())
        for replica in replicas:
            if replica.request:
                self._retrying(self._start_again, replica)
        self._find([replica.key for replica in replicas if not replica.request], lambda replica: None)

    # ---------------------------------------------------------------------------------------------------- ending

    def _retrying(self, step: Callable[[Replica], None], replica: Replica) -> None:
        """Take a step with a replica; when the machine does not let us (no descriptor left), again later: nothing of
        what happened to it must get lost."""
        self._replicas.setdefault(replica.name, replica)
        try:
            step(replica)
        except OSError:
            loop = asyncio.get_running_loop()
            replica.retry_timer = loop.call_later(RETRY_S, self._retrying, step, replica)

    def _end(self, told: SupervisorMessage, replica: Replica) -> None:
        """The main process is gone, and its group; in the common case there was nothing else."""
        if replica.kill_at_s:
            self._end_rest(replica)
        elif told.is_free:
            self._gone(replica, Facts(exit_code=told.exit, signal=told.signal))
        else:
            self._gone_before(replica)

    def _gone_before(self, replica: Replica) -> None:
        """It ended while we did not look. If the warden saw it, that was an ordinary end."""
        sight = self._records.look(replica.key)
        if sight is not None and not sight.is_held and (sight.facts.has_ended or sight.facts.is_barred):
            self._gone(replica, sight.facts)
        else:
            self._end_rest(replica)

    def _end_rest(self, replica: Replica) -> None:
        """Until nothing of it is to be seen."""
        replica.is_over = True
        self._hunter.hunt(f"{replica.own}{STOP}", lambda: self._retrying(self._rest_ended, replica))

    def _rest_ended(self, replica: Replica) -> None:
        sight = self._records.look(replica.key)
        self._gone(replica, sight.facts if sight else Facts())

    def _gone(self, replica: Replica, facts: Facts) -> None:
        exited = self._exit_report(replica.key, replica.own, facts)
        self._drop(replica)
        self._keeper.unwatch(f"{replica.own}.log")
        self._tell_exit(exited)

    def _drop(self, replica: Replica) -> None:
        replica.close()
        del self._replicas[replica.name]

    def _exit_report(self, key: Key, own: str, facts: Facts) -> ReplicaExited:
        found = exit_of(facts, self._boot_id)
        if signal.SIGKILL in (found.signal, found.code - 128) and self._lacked_memory():
            found = msgspec.structs.replace(found, kind="oom")
        return exit_report.exit_report(
            key, found, f"{own}.output", f"{own}.log", self._output_bytes, self._tail_bytes, _now_ms()
        )

    def _lacked_memory(self) -> bool:
        """Was a process killed for want of memory that explains no exit yet? Whose it was the machine does not say."""
        is_news = processes.oom_kill_count() > self._oom_kill_count
        self._oom_kill_count += is_news
        return is_news

    def _tell_exit(self, exited: ReplicaExited) -> None:
        self._ended.setdefault(exited.attempt, set()).add(exited.rank)
        self._tell(exited)

    # -------------------------------------------------------------------------------------------------- stopping

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str) -> None:
        await self._warden.open()
        try:
            for rank in range(ranks):
                self._stop_any((attempt, rank), grace_ms, reason)
        except OSError as error:
            raise _unavailable(error) from None
        await self._warden.drained()

    def _stop_any(self, key: Key, grace_ms: int, reason: str) -> None:
        replica = self._replicas.get(name_of(key))
        sight = None if replica else self._records.look(key)
        if replica is not None:
            replica.stop(self._warden, grace_ms, reason)
        elif sight is not None and sight.facts.is_spent:
            self._find([key], lambda replica: replica.stop(self._warden, grace_ms, reason))
        else:  # it never ran: now it never will
            self._bar(key)
            self._tell_exit(self._exit_report(key, replica_path(self._root, *key), Facts(is_barred=True)))

    def _bar(self, key: Key) -> None:
        with contextlib.suppress(OSError):  # a full disk: nothing can be started either
            self._records.bar(key)

    # ----------------------------------------------------------------------------------------------------- ports

    async def list(self) -> list[Found]:
        await self._warden.open()
        self._folders.fill()  # before anything is launched
        try:
            entries = await anyio.to_thread.run_sync(self._records.all_live)
        except OSError as error:
            raise _unavailable(error) from None
        started = [key for key, sight in entries if sight.facts.is_spent]
        living: list[Found] = []
        found = self._find(started, lambda replica: living.append(Found(*replica.key, str(replica.pid or ""))))
        try:
            async with asyncio.timeout(ANSWER_S):
                await found
        except TimeoutError:
            raise Unavailable("the warden does not answer") from None
        return living

    def _tell(self, report: AnyReport) -> None:
        self._reports.append(report)
        self._reports_woken.set()

    async def watch(self) -> AsyncIterator[Reports]:
        while True:
            await self._reports_woken.wait()
            self._reports_woken.clear()
            reports, self._reports = self._reports, []
            if reports:
                yield reports

    async def inventory(self) -> tuple[Node, ...]:
        if self._pretend:
            return self._pretend
        node = await self._look_here()
        if self._here.devices.fault and self._looking is None:
            _log.warning("GPUs are not offered for now, and looked for again: %s", self._here.devices.fault)
            self._looking = asyncio.get_running_loop().create_task(self._look_again())
        return (node,)

    async def _look_here(self) -> Node:
        node, self._here.devices = await anyio.to_thread.run_sync(this_machine, Path(self._root), self._slot_count)
        return node

    async def _look_again(self) -> None:
        """Until nvidia-smi answers: a driver may take minutes after a boot."""
        node = None
        while node is None or self._here.devices.fault:
            await asyncio.sleep(LOOK_AGAIN_S)
            node = await self._look_here()
        _log.warning("nvidia-smi answers now: %d GPUs", node.gpu_count)
        self._tell(InventoryReported((node,)))

    async def forget(self, attempts: Sequence[AttemptId]) -> None:
        """Ranks of them that live go on being followed: their exits are reported."""
        for number, attempt in enumerate(attempts):
            for rank in self._ended.pop(attempt, ()):
                with contextlib.suppress(OSError):  # a full disk, or removed with its workflow: listed once more
                    self._records.settle((attempt, rank))
            if number % TURN_COUNT == TURN_COUNT - 1:
                await anyio.lowlevel.checkpoint()

    async def close(self) -> None:
        """Stop following. Tasks go on, also those in their grace: the next reign stops them again."""
        for task in filter(None, (self._recovering, self._looking)):
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        for replica in self._replicas.values():
            replica.close()
        self._replicas.clear()
        await self._warden.close()
        await self._hunter.close()
        await self._keeper.close()
        await self._folders.close()


def _unavailable(error: OSError) -> Unavailable:
    if error.errno in FULL_ERRNOS:
        return Unavailable("the disk of the state directory is full", code="storage_full")
    return Unavailable(f"the records of replicas cannot be read: {error.strerror}")


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _runtime: type[ports.Runtime] = LocalRuntime
    _declares_capabilities: type[ports.DeclaresCapabilities] = LocalRuntime
