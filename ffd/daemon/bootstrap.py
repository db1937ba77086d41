"""The composition root: settings -> plugins -> one daemon. Nobody else chooses what a daemon is made of.

`run` is the process `ffd daemon run`; `running` is a daemon inside another program (`ffd run` without one, tests);
`reading` shows what is stored, without a daemon (`ffd ls` after that).
Never here: what the parts do.
"""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import logging
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import anyio
import anyio.lowlevel
import msgspec

from ffd.api.authz import TokenMinter
from ffd.api.engine import Engine
from ffd.api.listen import Tls
from ffd.api.server import ApiServer
from ffd.core.model import AttemptId
from ffd.daemon import fsck, offline_reader, store_copy
from ffd.daemon.app import Daemon
from ffd.daemon.clock import Clock, Entropy, SystemClock, SystemEntropy
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.engine import DaemonEngine
from ffd.daemon.error_boundary import root
from ffd.daemon.failpoints import Failpoints
from ffd.daemon.offline_lease import OfflineLease, alone
from ffd.daemon.telemetry import LibraryLogHandler, make_log, watch_loop
from ffd.daemon.tls_ca import Authority
from ffd.daemon.token_keys import token_keys
from ffd.errors import PluginError, WrongSettings
from ffd.plugins import optional, registry
from ffd.plugins.ports import Auth, Capabilities, Head, Store
from ffd.protocol.address import default_address, default_state_dir, state_address
from ffd.settings import Settings

TOKEN_LIFE_S = 400 * 86_400.0  # of a task's token: it is a name, not a lease; superseded attempts are refused anyway
PASSWORD_MS, PASSWORD_PAUSE_MS = 300_000.0, 2_000.0  # a store may refuse the password for so long; between two tries
SWITCH_S = 0.0005  # the writer thread gives the interpreter lock up often; 5 ms to get it back is too long
# Rows and messages hold no cycles: look for some seldom, and at few objects at a time. Running 100,000 tasks, Python's
# own policy (700, 10, 10) made 2,400 collections that took 1 s together and up to 96 ms each.
GC_THRESHOLD = (10_000, 5, 1_000)
SHUTDOWN = (signal.SIGTERM, signal.SIGINT)
Change = Callable[[Dependencies], Awaitable[Dependencies]]


class Running(msgspec.Struct, frozen=True):
    """A daemon that leads, or stands by. `address` is where its first gRPC listener is, with the real port;
    `http_address` likewise, "" = none."""

    daemon: Daemon
    engine: Engine
    address: str
    http_address: str

    def stop(self) -> None:
        """Ask for a clean stop; leaving the `running` block does so too."""
        self.daemon.stop()


async def run(settings: Settings) -> int:
    """A daemon until TERM, INT or `ffd daemon stop`; tasks go on. Returns 0. PluginError: the operator must act.
    A second signal ends the process at once."""
    faulthandler.enable()
    tune()
    clock, log = SystemClock(), make_log(settings.telemetry.log_level)
    logging.basicConfig(handlers=[LibraryLogHandler(log, clock)], force=True)
    with ended_by_signals():
        async with running(settings) as daemon, anyio.create_task_group() as group:
            group.start_soon(watch_loop, clock, log)
            await daemon.daemon.stopping.wait()
            group.cancel_scope.cancel()
    return 0


def tune() -> None:
    """Python as a process wants it that does little else than run a daemon."""
    gc.set_threshold(*GC_THRESHOLD)
    sys.setswitchinterval(SWITCH_S)


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """What runs in this block is cancelled by TERM and INT, also while it starts; the second signal ends the process.
    HUP is a closed terminal, or asks a service to read its files again, which we do without being asked."""
    loop, scope = asyncio.get_running_loop(), anyio.CancelScope()

    def end(number: int) -> None:
        if scope.cancel_called:
            os._exit(128 + number)
        scope.cancel()

    def hang_up() -> None:
        if sys.stderr.isatty():
            end(signal.SIGHUP)

    for number in SHUTDOWN:
        loop.add_signal_handler(number, end, number)
    loop.add_signal_handler(signal.SIGHUP, hang_up)
    try:
        with scope:
            yield
    finally:
        for number in (*SHUTDOWN, signal.SIGHUP):
            loop.remove_signal_handler(number)


@asynccontextmanager
async def running(settings: Settings, change: Change | None = None) -> AsyncIterator[Running]:
    """A daemon for as long as the block; it leads or stands by when the block begins. `change` may put other parts in,
    before it starts. PluginError: it cannot start, or could not go on."""
    async with _closing() as stack:
        parts, tokens = await _open(settings, stack)
        if change is not None:
            parts = await change(parts)
        daemon = Daemon(parts, lambda engine, stop: _api(settings, engine, tokens, stop))
        failure: list[Exception] = []
        scope = anyio.CancelScope()

        def failed(name: str, error: Exception) -> None:
            failure.append(error)
            daemon.settled.set()
            scope.cancel()  # who runs in the block cannot go on either

        life = asyncio.create_task(root("daemon", daemon.run, failed), name="ffd daemon")
        try:
            with scope:
                await daemon.settled.wait()
                await anyio.lowlevel.checkpoint()  # a start that failed ends here
                yield Running(daemon, daemon.engine, *_addresses(settings, daemon))
        finally:
            daemon.stop()
            with anyio.CancelScope(shield=True):
                await life
        if failure:
            raise failure[0]


@asynccontextmanager
async def _closing() -> AsyncIterator[AsyncExitStack]:
    """What is put on the stack is closed to the end, also when who waits for that is cancelled."""
    stack = AsyncExitStack()
    try:
        yield stack
    finally:
        with anyio.CancelScope(shield=True):
            await stack.aclose()


@asynccontextmanager
async def reading(settings: Settings) -> AsyncIterator[DaemonEngine]:
    """The stored state, served read-only where `settings` say, for as long as the block: no daemon, no lease."""
    async with _closing() as stack:
        parts, tokens = await _open(settings, stack)
        engine = await offline_reader.engine(parts)
        api = _api(settings, engine, tokens, lambda: None)
        stack.push_async_callback(api.aclose)
        await api.start()
        yield engine


def _addresses(settings: Settings, daemon: Daemon) -> tuple[str, str]:
    http = daemon.addresses[len(_listen(settings)) :]
    return next(iter(daemon.addresses), ""), next(iter(http), "")


async def check(settings: Settings) -> list[str]:
    """`ffd fsck`: faults of the stored state, in words; empty = sound. Refusal (conflict) while a daemon leads on it:
    rows and story must not move meanwhile, so this holds the lease itself."""
    async with AsyncExitStack() as stack:
        store, held = await _alone(stack, settings, settings.daemon.store, "fsck")
        faults = await fsck.check(store, settings.limits)
        await held.renew()
        return faults


async def copy(settings: Settings, source: str, target: str, replace: bool) -> Head:
    """`ffd store copy`, between stores that the settings describe. Refusal (conflict) while a daemon leads on one."""
    async with AsyncExitStack() as stack:
        stores = [await _alone(stack, settings, name, "copy") for name in (source, target)]
        (source_store, held), (target_store, held_target) = stores
        return await store_copy.copy(
            optional.copied(source_store, source), held, optional.copied(target_store, target), held_target, replace
        )


async def _alone(stack: AsyncExitStack, settings: Settings, name: str, purpose: str) -> tuple[Store, OfflineLease]:
    """A store of that name, with its lease."""
    store: Store = await _entered(stack, registry.make("store", name, _offered_to(settings, name)))
    owner, ttl_ms = f"{purpose} {_owner(SystemEntropy())}", settings.daemon.lease_ttl_ms
    return store, await stack.enter_async_context(alone(store, owner, ttl_ms, SystemClock()))


# ------------------------------------------------------------------------------------------------------------ parts


async def _open(settings: Settings, stack: AsyncExitStack) -> tuple[Dependencies, TokenMinter]:
    """Everything that is injected, opened; closed with the stack."""
    clock, entropy, log = SystemClock(), SystemEntropy(), make_log(settings.telemetry.log_level)
    offered = _offered(settings)
    _make_state_dir(offered["state_dir"])
    runtime_name = settings.daemon.runtime
    store = await _store(settings, stack, clock, log)
    capabilities = _capabilities(settings)  # a wrong name is refused now, not when it first leads
    refuse_shared(settings, store, capabilities)
    for_logs = {
        **_offered_to(settings, capabilities.logs),
        "is_apart": _keeps_logs_apart(settings, store, capabilities),
    }
    logs = await _entered(stack, registry.make("logs", capabilities.logs, for_logs))
    for_runtime = {**_offered_to(settings, runtime_name), "logs": logs}
    key, *older = token_keys(offered["state_dir"], settings.daemon.token_keys_file, entropy)
    tokens = TokenMinter(key, lambda: clock.wall_ms() / 1000, older)

    def mint(attempt: AttemptId) -> str:
        return tokens.mint(attempt, clock.wall_ms() / 1000 + TOKEN_LIFE_S)

    parts = Dependencies(
        settings=settings,
        store=store,
        logs=logs,
        clock=clock,
        entropy=entropy,
        failpoints=Failpoints(),
        mint=mint,
        make_runtime=lambda: registry.make("runtime", runtime_name, for_runtime),
        owner=_owner(entropy),
        log=log,
        authority=Authority(settings.daemon.tls_ca, log) if settings.daemon.tls_ca else None,
        accepted_loss=_accepted_loss(offered["state_dir"], settings.daemon.accept_loss),
    )
    return parts, tokens


async def _store(settings: Settings, stack: AsyncExitStack, clock: Clock, log: Any) -> Store:
    """The store, opened. One that refuses our password is asked again for a while: somebody may be changing it, in the
    database first and then in the file that has it."""
    name, until_ms = settings.daemon.store, clock.monotonic_ms() + PASSWORD_MS
    is_said = False
    while True:
        try:
            store: Store = await _entered(stack, registry.make("store", name, _offered_to(settings, name)))
            return store
        except WrongSettings as error:
            if error.code != "wrong_password" or clock.monotonic_ms() >= until_ms:
                raise
            if not is_said:
                told = {"reason": error.message, "hint": error.hint, "most_s": PASSWORD_MS / 1000}
                log.warning("waiting for the right password", **told)
                is_said = True
        await clock.sleep_ms(PASSWORD_PAUSE_MS)


async def _entered(stack: AsyncExitStack, plugin: Any) -> Any:
    """Plugins that are context managers are opened; all are closed at the end."""
    if hasattr(plugin, "__aenter__"):
        return await stack.enter_async_context(plugin)
    if hasattr(plugin, "close"):
        stack.push_async_callback(plugin.close)
    return plugin


def _offered(settings: Settings) -> dict[str, Any]:
    """What a plugin's constructor may ask for, by name: these, and every setting of [local] and [limits]."""
    daemon = settings.daemon
    return {
        **msgspec.structs.asdict(settings.limits),
        **msgspec.structs.asdict(settings.local),
        "state_dir": Path(daemon.state_dir or default_state_dir()).absolute(),
        "logs_dir": Path(daemon.logs_dir).absolute() if daemon.logs_dir else None,
        "secrets_dir": Path(settings.local.secrets_dir).absolute() if settings.local.secrets_dir else None,
        "accept_loss": daemon.accept_loss,
        "pretend": daemon.pretend,
        "limits": settings.limits,
    }


def _offered_to(settings: Settings, plugin: str) -> dict[str, Any]:
    """The same for one plugin: with `settings`, those of its own table (None when it declares none)."""
    return {**_offered(settings), "settings": settings.of_plugin(plugin)}


def _capabilities(settings: Settings) -> Capabilities:
    name = settings.daemon.runtime
    return optional.capabilities_of(registry.find("runtime", name), settings.of_plugin(name))


def refuse_shared(settings: Settings, store: Store, capabilities: Capabilities) -> None:
    """What runs on one machine cannot be taken over by a daemon on another."""
    if optional.is_shared(store) and capabilities.is_of_one_machine and not settings.local.allow_shared_store:
        daemon = settings.daemon
        raise WrongSettings(
            f"the runtime {daemon.runtime} runs tasks on this machine only, and the store {daemon.store} is shared with"
            " daemons on others: they could not take over what runs here",
            field="daemon.runtime",
            hint="choose another runtime or store; if all daemons share this machine and one state directory, set"
            " local.allow_shared_store",
        )


def _keeps_logs_apart(settings: Settings, store: Store, capabilities: Capabilities) -> bool:
    """Are logs that the daemon collects on its own disk, where the next one to lead cannot read them? Refuses a place
    for them that cannot be used: making it would hide that nothing is mounted there."""
    place = settings.daemon.logs_dir
    if not place:
        return capabilities.keeps_logs and optional.is_shared(store)
    why = hint = ""
    if capabilities.is_of_one_machine:
        why = f"the runtime {settings.daemon.runtime} keeps logs beside its tasks, in the state directory"
        hint = "remove the setting"
    elif not os.path.isdir(place):
        why, hint = f"there is no directory {place}", "mount or make it"
    elif not os.access(place, os.R_OK | os.W_OK | os.X_OK):
        why, hint = f"may not write to {place}", "give it to the user of the daemon"
    if why:
        raise WrongSettings(why, field="daemon.logs_dir", hint=hint)
    return False


def _make_state_dir(path: Path) -> None:
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise PluginError(
            f"cannot make the state directory {path}: {error.strerror}", hint="choose another with --state"
        ) from None


def _accepted_loss(state_dir: Path, is_accepted_now: bool) -> Path:
    """The daemon that accepts a loss may stop before it leads. The next one must still skip the ids of lost workflows,
    or a new workflow would be given the results that the runtime has kept for a lost one."""
    path = state_dir / "accepted-loss"
    if is_accepted_now:
        try:
            with path.open("w") as file:
                os.fsync(file)
        except OSError as error:
            raise PluginError(f"cannot write {path}: {error.strerror}", hint="make it writable") from None
    return path


def _owner(entropy: Entropy) -> str:
    """Unique, and of use to people: which machine, which process."""
    return f"{socket.gethostname()}:{os.getpid()}:{entropy.random_bytes(4).hex()}"


# -------------------------------------------------------------------------------------------------------------- api


def _listen(settings: Settings) -> tuple[str, ...]:
    """Nothing said: the socket of a named state directory, else the user's own."""
    state_dir = settings.daemon.state_dir
    return settings.daemon.listen or (state_address(state_dir) if state_dir else default_address({}),)


def _api(settings: Settings, engine: Engine, tokens: TokenMinter, stop: Any) -> ApiServer:
    daemon = settings.daemon
    return ApiServer(
        engine,
        auth=_auth(settings),
        tokens=tokens,
        listen=_listen(settings),
        http=daemon.http,
        stop=stop,
        limits=settings.limits,
        tls=Tls(daemon.tls_cert, daemon.tls_key) if daemon.tls_cert or daemon.tls_key else None,
        remote_auth=bool(daemon.tokens_file),
        allowed_hosts=daemon.allowed_hosts,
        capabilities=_capabilities(settings),
    )


def _auth(settings: Settings) -> Auth:
    """The owner of the unix socket; with a tokens file also those it lists."""
    own: Auth = registry.make("auth", "local", {})
    if not settings.daemon.tokens_file:
        return own
    found: Auth = registry.make("auth", "tokens", {"path": settings.daemon.tokens_file, "fallback": own})
    return found
