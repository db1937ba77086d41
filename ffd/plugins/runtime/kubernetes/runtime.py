"""The runtime `kubernetes`: each replica is a pod, and its object is the one record of it.

    launch -> made -> all of its gang are there -> let go -> runs -> ended -> log collected -> reported -> forgotten

The object stays until its end is durable: a finalizer keeps it, whoever deletes it. So a daemon may die at any time,
and the next one finds all there is to know; and what was stopped can never be made again. What is stopped before it
was made is made as a pod that never starts. Nothing of others is touched: ours have a label and an annotation.

Everything is told by watches; nothing is asked for again and again. Called by the daemon. Never here: what a status
means (`fate`), what is sent (`pod`), how a gang starts together (`gang`).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node, Place
from ffd.core.reports import AnyReport, InventoryReported, LaunchFailed, ReplicaExited, ReplicaStarted
from ffd.errors import PluginError, Unavailable
from ffd.plugins.ports import Capabilities, Credentials, Finding, Found, Reports
from ffd.plugins.runtime.exit_report import Outputs, parse_outputs, tail_of
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.api_errors import NoQuota
from ffd.plugins.runtime.kubernetes.doctor import check_cluster
from ffd.plugins.runtime.kubernetes.gang import BACKENDS
from ffd.plugins.runtime.kubernetes.gang_ffd import Cluster, gang_name
from ffd.plugins.runtime.kubernetes.kubeconfig import find_access
from ffd.plugins.runtime.kubernetes.logs import LogCollector, Logs
from ffd.plugins.runtime.kubernetes.nodes import Nodes
from ffd.plugins.runtime.kubernetes.objects import Pod
from ffd.plugins.runtime.kubernetes.pod_client import NO_FINALIZERS, Pods, path_of
from ffd.plugins.runtime.kubernetes.pod_spec import FINALIZER, OUTPUT_BYTES, OWNER, Key, barred, key_of, pod_of
from ffd.plugins.runtime.kubernetes.pod_status import PodOutcome, classify_pod, gone
from ffd.plugins.runtime.kubernetes.pod_tokens import PodTokens, not_valid
from ffd.plugins.runtime.kubernetes.previous_namespaces import earlier_pods
from ffd.plugins.runtime.kubernetes.reflector import Reflector
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.runtime.launch import Unstartable

ANSWER_S = 20.0
OTHERS_S = 5.0  # the first inventory waits so long for the pods of others: their GPUs would look free
RETRY_S = 1.0
TOO_LARGE = "$FFD_OUTPUT has 4 KiB or more, which Kubernetes does not keep: set large outputs with the SDK"

_log = logging.getLogger(__name__)


class Replica(msgspec.Struct, eq=False):
    """One pod of ours. `node`: where it is to go, once all of its gang are there; `is_let_go`: it may. `is_over`: it
    has ended; `told`: its last report, once its log was read. `verdict`: told instead of what the pod says, because we
    ended it for that. `is_asked`: we had it deleted."""

    key: Key
    pod: Pod
    fate: PodOutcome = PodOutcome("waiting")
    node: str = ""
    is_let_go: bool = False
    is_asked: bool = False
    is_start_told: bool = False
    is_over: bool = False
    is_forgotten: bool = False
    verdict: LaunchFailed | None = None
    told: AnyReport | None = None
    patience: asyncio.TimerHandle | None = None  # since a fault keeps it from starting
    pending: asyncio.TimerHandle | None = None  # since no gate holds it

    def cancel_timers(self) -> None:
        for timer in (self.patience, self.pending):
            if timer is not None:
                timer.cancel()


class KubernetesRuntime:
    """Positions in logs are kept beside the logs: in `logs_dir`, else in `state_dir`."""

    runs_images = True

    def __init__(
        self,
        state_dir: Path,
        logs: Logs,
        settings: KubernetesSettings | None = None,
        tail_bytes: int = 4096,
        log_bytes: int = 64 << 20,
        logs_dir: Path | None = None,
    ) -> None:
        self._settings = settings or KubernetesSettings()
        self.outlives_store = bool(self._settings.checkpoint_claim or self._settings.run_claim)
        self._root = str(logs_dir or f"{state_dir}/runs")
        self._is_shared = logs_dir is not None
        self._store = logs
        self._tail_bytes = tail_bytes
        self._log_bytes = log_bytes
        self._opening = asyncio.Lock()
        self._api: Api | None = None
        self._attempts: dict[AttemptId, dict[int, Replica]] = {}
        self._callers: dict[str, AttemptId] = {}  # by the uid of their pod
        self._unmade: dict[AttemptId, str] = {}  # pods are missing: why
        self._reports: Reports = []
        self._woken = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: BaseException | None = None
        self._is_adopting = True  # what is seen first was there before us
        self._is_unreachable_told = False

    @staticmethod
    def capabilities(settings: KubernetesSettings | None) -> Capabilities:
        settings = settings or KubernetesSettings()
        offers = {name: template.offer() for name, template in settings.templates.items()}
        return Capabilities(
            runs_images=True,
            has_files=False,
            keeps_logs=True,
            claims=settings.claims,
            secrets=settings.secrets,
            templates=offers,
            needs_image=not settings.image,
            shares_gpus=False,
            spans_mpi=False,
        )

    @staticmethod
    async def checks(settings: KubernetesSettings | None, projects: tuple[str, ...] = ()) -> list[Finding]:
        return await check_cluster(settings or KubernetesSettings(), projects)

    # ---------------------------------------------------------------------------------------------------- the cluster

    async def _open(self) -> None:
        """Return when all pods and nodes that are there have been seen."""
        async with self._opening:
            if self._api is None:
                settings = self._settings
                access = await find_access(settings.kubeconfig, settings.context)
                api = Api(access)
                pods = Pods(api, settings, access.namespace)
                self._nodes = Nodes(api, settings, self._tell_nodes, self._lose)
                try:
                    backend = BACKENDS[settings.gang_backend]
                    cluster = Cluster(api, settings, pods.namespace, self._nodes.labels_of, self._refuse)
                    self._gangs = await backend.open(cluster)
                    query = {"labelSelector": f"{OWNER}={settings.name}"}
                    earlier = await earlier_pods(api, pods, self._root, query, self._see)
                except BaseException:
                    await api.close()
                    raise
                self._api, self._pods, self._tokens = api, pods, PodTokens(api)
                self._collector = LogCollector(
                    api, self._store, self._root, self._log_bytes, settings.log_streams_count, self._is_shared
                )
                ours = Reflector(api, pods.path, Pod, self._see, query)
                self._reflectors: tuple[Reflector[Any], ...] = (
                    ours,
                    *earlier,
                    self._nodes.reflector,
                    *self._gangs.reflectors,
                )
                for reflector in self._reflectors:
                    self._start(reflector.run())
                self._start(self._nodes.follow_others())
            await self._synced()

    async def _synced(self) -> None:
        """Return when all was listed once. Raises what keeps it from that."""
        try:
            async with asyncio.timeout(ANSWER_S):
                for reflector in self._reflectors:
                    await reflector.is_synced.wait()
        except TimeoutError:
            raise Unavailable("the Kubernetes API server does not answer") from None
        if self._failure is not None:
            raise self._failure
        if self._is_adopting:
            with contextlib.suppress(TimeoutError):  # in a large cluster they may come later
                await asyncio.wait_for(self._nodes.others.is_synced.wait(), OTHERS_S)
            self._nodes.all()  # what is known now is no change
            self._is_adopting = False

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        """Beside what else goes on. What it raises, `watch` raises."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None:
            self._failure = self._failure or task.exception()
            for waited in (self._woken, *[reflector.is_synced for reflector in self._reflectors]):
                waited.set()

    # -------------------------------------------------------------------------------------------------- what is seen

    def _see(self, pod: Pod, is_there: bool) -> None:
        """A pod came, changed, or went."""
        key = key_of(pod.metadata.annotations)
        if key is None:
            return
        replica = self._replica(key)
        if replica is None:
            if not is_there or _is_forgotten(pod):
                return
            replica = Replica(key, pod)
            self._attempts.setdefault(key[0], {})[key[1]] = replica
        elif replica.is_forgotten and not is_there:
            self._drop(replica)
            return
        if replica.is_over:
            return
        replica.pod = pod
        self._callers[pod.metadata.uid] = key[0]
        replica.fate = classify_pod(pod, replica.is_asked) if is_there else gone(replica.fate, replica.is_asked)
        self._follow(replica)

    def _drop(self, replica: Replica) -> None:
        attempt, rank = replica.key
        ranks = self._attempts.get(attempt, {})
        ranks.pop(rank, None)
        self._callers.pop(replica.pod.metadata.uid, None)
        if not ranks:
            self._attempts.pop(attempt, None)

    def _follow(self, replica: Replica) -> None:
        """The next step of its life, by what it is now."""
        fate = replica.fate
        if fate.has_run:
            self._collector.follow(replica.key, path_of(replica.pod))
            if not replica.is_start_told:
                replica.is_start_told = True
                if not self._is_adopting:
                    self._tell_start(replica)
        if fate.stage != "waiting":
            replica.cancel_timers()
        if fate.stage == "ended":
            replica.is_over = True
            self._start(self._end(replica))
        elif fate.stage == "waiting":
            if fate.kind:
                self._lose_patience(replica)
            if replica.pending is None and not replica.pod.spec.scheduling_gates:
                wait_s = self._settings.pending_ms / 1000
                replica.pending = asyncio.get_running_loop().call_later(wait_s, self._expire, replica)
            if replica.node and not replica.is_let_go and self._gangs.release(replica.pod, replica.node):
                self._start(_until_done(lambda: self._let_go(replica)))

    def _lose_patience(self, replica: Replica) -> None:
        """Something keeps it from starting: Kubernetes would wait for ever."""
        if replica.fate.is_final:
            self._give_up(replica)
        elif replica.patience is None:
            wait_s = self._settings.patience_ms / 1000
            replica.patience = asyncio.get_running_loop().call_later(wait_s, self._give_up, replica)

    def _give_up(self, replica: Replica) -> None:
        fate = replica.fate
        replica.patience = None
        if fate.stage == "waiting" and fate.kind:
            self._end_waiting(replica, fate.kind, self._lacks(replica))

    def _expire(self, replica: Replica) -> None:
        """Kubernetes reports no fault for a volume that never mounts, or a scheduler that is down."""
        if replica.fate.stage == "waiting":
            silent = "its node did not start it" if replica.pod.spec.node_name else "Kubernetes did not schedule it"
            why = f"its pod was pending for longer than kubernetes.pending_ms: {self._lacks(replica) or silent}"
            self._end_waiting(replica, replica.fate.kind or "launch", why)

    def _refuse(self, gang: str, why: str) -> None:
        """Who lets gangs start will never let this one."""
        for attempt, ranks in list(self._attempts.items()):
            for replica in ranks.values() if gang_name(self._settings, attempt) == gang else ():
                if replica.fate.stage == "waiting":
                    self._end_waiting(replica, "error", why)

    def _end_waiting(self, replica: Replica, kind: str, why: str) -> None:
        if replica.verdict is None:
            replica.verdict = LaunchFailed(*replica.key, cast(Any, kind), why, _now_ms())
            self._start(_until_done(lambda: self._delete(replica, 1)))

    def _lose(self, node: str, why: str) -> None:
        """A node is gone, or was away for too long: so is what runs there. Its kubelet ends it, should it come back."""
        for ranks in list(self._attempts.values()):
            for replica in ranks.values():
                if replica.pod.spec.node_name == node and not replica.is_over:
                    replica.is_over = True
                    replica.fate = PodOutcome("ended", has_run=replica.fate.has_run, kind="node-lost", message=why)
                    self._start(self._end_lost(replica))

    async def _end_lost(self, replica: Replica) -> None:
        await _until_done(lambda: self._delete(replica, 1))
        await self._collector.finish(replica.key, wait_s=0)
        self._tell_end(replica, "")

    async def _end(self, replica: Replica) -> None:
        """Its log first: the report has its last lines, and what is reported may be forgotten."""
        fate, tail = replica.fate, ""
        has_failed = fate.has_run and fate.exit_code != 0
        await self._collector.finish(replica.key, fate.output if has_failed else "")
        if has_failed:
            tail = tail_of((await self._store.read(*replica.key, -self._tail_bytes, self._tail_bytes)).data)
        self._tell_end(replica, tail)

    def _tell_end(self, replica: Replica, tail: str) -> None:
        fate, key = replica.fate, replica.key
        at_ms = fate.ended_at_ms or _now_ms()
        if replica.verdict is not None and not fate.has_run:
            replica.told = replica.verdict
        elif fate.has_failed:
            replica.told = LaunchFailed(*key, cast(Any, fate.kind), fate.message, at_ms)
        else:
            outputs = _outputs_of(fate)
            kind, message = ("error", outputs.lacks) if outputs.lacks else (fate.kind, fate.message)
            replica.told = ReplicaExited(
                *key,
                fate.exit_code,
                fate.signal,
                kind,
                message,
                outputs.pairs,
                outputs.fault,
                tail,
                at_ms,
                outputs.are_json,
            )
        self._tell(replica.told)

    def _tell_again(self, replica: Replica) -> None:
        """What is not over yet comes by itself."""
        if replica.told is not None:
            self._tell(replica.told)
        elif replica.fate.stage == "running":
            self._tell_start(replica)

    def _tell_start(self, replica: Replica) -> None:
        """And where: Kueue may have chosen another node."""
        place = Place(replica.pod.spec.node_name)
        self._tell(ReplicaStarted(*replica.key, replica.fate.started_at_ms, place))

    def _tell(self, report: AnyReport) -> None:
        self._reports.append(report)
        self._woken.set()

    def _tell_nodes(self) -> None:
        if not self._is_adopting:
            self._tell(InventoryReported(self._nodes.all()))

    # ------------------------------------------------------------------------------------------------------ starting

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        await self._open()
        ranks = self._attempts.get(order.attempt, {})
        missing = [rank for rank in range(len(order.places)) if rank not in ranks]
        for replica in list(ranks.values()):
            self._tell_again(replica)
        if order.report_only:
            await _all([self._bar((order.attempt, rank), "lost", order.project) for rank in missing])
            return
        self._unmade.pop(order.attempt, None)
        if missing:
            given = self._reachable(credentials())
            try:
                await self._pods.provide_sdk(self._pods.namespace_of(order.project))
                await _all([self._launch(order, rank, given) for rank in missing])
            except Unavailable as error:  # no quota, or no answer
                self._unmade[order.attempt] = error.message
                _log.warning("a pod waits to be made: %s", error.message)
                raise
        await self._assemble(order)

    async def _launch(self, order: Launch, rank: int, credentials: dict[str, str]) -> None:
        key = (order.attempt, rank)
        try:
            pod = pod_of(self._settings, order, rank, credentials)
            self._gangs.prepare(pod, order, rank)
            await self._make(key, pod, order.project)
        except Unstartable as fault:
            self._tell(LaunchFailed(*key, "error", str(fault), _now_ms()))
        except Refused as error:
            self._tell(LaunchFailed(*key, "error", f"Kubernetes refuses its pod: {error.message}", _now_ms()))

    async def _assemble(self, order: Launch) -> None:
        """When all of the gang are there, they may start, unless one has failed. One that has succeeded was let go by a
        daemon that died before it came to the others. The service gives them names."""
        ranks = self._attempts.get(order.attempt, {})
        if len(ranks) < len(order.places) or any(one.is_over and one.fate.exit_code != 0 for one in ranks.values()):
            return
        if len(order.places) > 1:
            await self._pods.name_replicas(ranks[0].pod.metadata.namespace)
        await self._of_gang(self._gangs.assemble(order, ranks[0].pod))
        for rank, replica in ranks.items():
            replica.node = order.places[rank].node
        await _all([self._let_go(replica) for replica in ranks.values()])

    async def _of_gang(self, call: Coroutine[Any, Any, None]) -> None:
        try:
            await call
        except PluginError as error:
            raise self._pods.spared(error) from None

    async def _let_go(self, replica: Replica) -> None:
        """To its node, if it may go there now. Else it is tried again when its pod has changed."""
        change = None if replica.is_let_go else self._gangs.release(replica.pod, replica.node)
        if change is None:
            return
        replica.is_let_go = True
        try:
            await self._pods.patch(replica.pod, change)
        except BaseException:
            replica.is_let_go = False
            raise

    def _reachable(self, credentials: dict[str, str]) -> dict[str, str]:
        """A pod cannot call a socket of the daemon's machine."""
        if not credentials.get("FFD_ADDRESS", "").startswith("unix:"):
            return credentials
        if not self._is_unreachable_told:
            self._is_unreachable_told = True
            _log.warning("pods cannot call this daemon: daemon.advertise_to_tasks says where they could")
        return {}

    # ------------------------------------------------------------------------------------------------------ stopping

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str, project: str = "") -> None:
        await self._open()
        grace_s = max(1, math.ceil(grace_ms / 1000))
        self._unmade.pop(attempt, None)
        await _all([self._stop((attempt, rank), grace_s, project) for rank in range(ranks)])

    async def _stop(self, key: Key, grace_s: int, project: str) -> None:
        replica = self._replica(key)
        if replica is not None and replica.is_over:
            self._tell_again(replica)
            return
        if replica is None:
            await self._bar(key, "stopped", project)
            replica = self._replica(key)  # it was made after all, by a call whose answer was lost
        if replica is not None and not replica.is_over:
            await self._delete(replica, grace_s)

    async def _make(self, key: Key, pod: dict[str, Any], project: str) -> None:
        """In the namespace of its project; of its gang, should that have changed since."""
        others = self._attempts.get(key[0], {}).values()
        known = next((one.pod.metadata.namespace for one in others), "")
        pod["metadata"]["namespace"] = known or self._pods.namespace_of(project)
        made = await self._pods.make(key, pod)
        if self._replica(key) is None:  # the watch may have been quicker, and know more
            self._see(made, True)

    def _replica(self, key: Key) -> Replica | None:
        return self._attempts.get(key[0], {}).get(key[1])

    async def _bar(self, key: Key, why: str, project: str) -> None:
        """See to it that it never starts. Where the namespace takes no more pods, remembering it has to do."""
        pod = barred(self._settings, key, why)
        try:
            await self._make(key, pod, project)
        except (Refused, NoQuota) as error:
            _log.warning("a pod that stands for a stopped one was refused: %s", error)
            self._see(msgspec.convert(pod, Pod), True)

    async def _delete(self, replica: Replica, grace_s: int) -> None:
        replica.is_asked = True
        await self._pods.delete(replica.pod, grace_s)

    # --------------------------------------------------------------------------------------------------------- ports

    async def list(self) -> list[Found]:
        await self._open()
        living = [one for ranks in self._attempts.values() for one in ranks.values() if not one.is_over]
        return sorted(Found(*one.key, one.pod.metadata.name) for one in living)

    async def watch(self) -> AsyncIterator[Reports]:
        await self._open()
        while True:
            await self._woken.wait()
            self._woken.clear()
            if self._failure is not None:
                raise self._failure
            reports, self._reports = self._reports, []
            if reports:
                yield reports

    def obstacles(self, workflow: int) -> dict[AttemptId, str]:
        found = {attempt: said for attempt, said in self._unmade.items() if attempt.workflow == workflow}
        for attempt, ranks in self._attempts.items():
            for replica in ranks.values() if attempt.workflow == workflow else ():
                if replica.fate.stage == "waiting" and (said := self._lacks(replica)):
                    found[attempt] = said
        return found

    def _lacks(self, replica: Replica) -> str:
        """What keeps it waiting, in words for people."""
        return self._gangs.obstacle(replica.pod, replica.node) or replica.fate.message

    async def identify(self, token: str) -> AttemptId:
        await self._open()
        attempt = self._callers.get(await self._tokens.pod_uid(token))
        if attempt is None:
            raise not_valid("its pod is none of ours")
        return attempt

    async def inventory(self) -> tuple[Node, ...]:
        await self._open()
        return self._nodes.all()

    async def forget(self, attempts: Sequence[AttemptId]) -> None:
        await self._open()
        await _all([self._forget(attempt) for attempt in attempts])

    async def _forget(self, attempt: AttemptId) -> None:
        """Deleted first: the change of a pod that is not would look like another one. Their record goes last."""
        ranks = [replica for replica in self._attempts.get(attempt, {}).values() if replica.told is not None]
        if not ranks:
            return
        for replica in ranks:
            replica.is_forgotten = True
        await _all([self._delete(replica, 0) for replica in ranks])
        if len(ranks) == len(self._attempts[attempt]):
            await self._of_gang(self._gangs.dissolve(attempt, ranks[0].pod))
        await _all([self._pods.patch(replica.pod, NO_FINALIZERS) for replica in ranks])

    async def close(self) -> None:
        """Stop watching: pods go on."""
        for ranks in self._attempts.values():
            for replica in ranks.values():
                replica.cancel_timers()
        for task in tuple(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._api is not None:
            self._nodes.close()
            await self._collector.close()
            await self._api.close()


def _is_forgotten(pod: Pod) -> bool:
    """Who still keeps it is somebody else."""
    return bool(pod.metadata.deletion_timestamp) and FINALIZER not in pod.metadata.finalizers


def _outputs_of(fate: PodOutcome) -> Outputs:
    data = fate.output.encode()
    if len(data) >= OUTPUT_BYTES:
        return parse_outputs(data, TOO_LARGE)
    found = parse_outputs(data)
    if found.fault and fate.exit_code != 0:  # it may be the last lines of its log
        return Outputs(lacks=found.lacks)
    return found


async def _all(calls: Sequence[Coroutine[Any, Any, None]]) -> None:
    """Side by side, all to the end; then the first failure is raised."""
    for outcome in await asyncio.gather(*calls, return_exceptions=True):
        if outcome is not None:
            raise outcome


async def _until_done(call: Callable[[], Awaitable[None]]) -> None:
    """Again and again, as long as nobody knows whether it was carried out."""
    while True:
        try:
            await call()
            return
        except Unavailable:
            await asyncio.sleep(RETRY_S)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _runtime: type[ports.Runtime] = KubernetesRuntime
    _declares_capabilities: type[ports.DeclaresCapabilities] = KubernetesRuntime
    _declares_persistent_files: type[ports.DeclaresPersistentFiles] = KubernetesRuntime
    _supports_identify: type[ports.SupportsIdentify] = KubernetesRuntime
    _supports_obstacles: type[ports.SupportsObstacles] = KubernetesRuntime
    _supports_project_checks: type[ports.SupportsProjectChecks] = KubernetesRuntime
    _supports_project_stop: type[ports.SupportsProjectStop] = KubernetesRuntime
