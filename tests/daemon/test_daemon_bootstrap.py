"""Test the fully assembled daemon over a real socket: startup, shutdown, standby and startup errors."""

import asyncio
import json
import os
import signal
import sqlite3
import stat
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio
import msgspec
import pytest
from support.daemon.world import submit_of, task
from support.forked_cli import run_ffd

from ffd.client.client import Client
from ffd.core.commands import Accepted
from ffd.core.model import AttemptId
from ffd.daemon import bootstrap
from ffd.errors import PluginError, Refusal, Unavailable, WrongSettings
from ffd.host.config.settings import DaemonSettings, LocalSettings, Settings, Telemetry
from ffd.plugins import registry
from ffd.plugins.logs.memory import MemoryLogs
from ffd.plugins.ports import Batch, Capabilities, Head
from ffd.plugins.runtime.virtual.runtime import VirtualRuntime
from ffd.plugins.runtime.virtual.settings import VirtualSettings
from ffd.plugins.store.memory import MemoryDatabase, MemoryStore

pytestmark = pytest.mark.process


@pytest.fixture
def state() -> Iterator[Path]:
    """Yield a state directory whose path is short enough for a Unix socket."""
    with TemporaryDirectory(prefix="ffd-") as name:
        yield Path(name)


def settings_of(state: Path, **daemon: object) -> Settings:
    values = {"state_dir": str(state), "runtime": "virtual", **daemon}
    return Settings(daemon=DaemonSettings(**values), telemetry=Telemetry(log_level="error"))  # type: ignore[arg-type]


@pytest.mark.parametrize(("runtime", "count"), [("local", 1), ("virtual", 0)])
def test_submit_warns_once_if_the_runtime_ignores_images(state: Path, runtime: str, count: int) -> None:
    async def test() -> None:
        settings = settings_of(state, runtime=runtime)
        async with bootstrap.running(settings) as daemon, await Client.connect(daemon.address) as client:
            document = b"defaults: {image: torch}\ntasks: {a: {run: 'true'}, b: {run: 'true'}}\n"
            warnings = (await client.submit(document, dry_run=True)).warnings
            assert len(warnings) == count and all("`image` is ignored" in text for text in warnings)
            assert (await client.submit(b"tasks: {a: {run: 'true'}}\n", dry_run=True)).warnings == ()

    run(test)


def run(test) -> None:  # type: ignore[no-untyped-def]
    async def bounded() -> None:
        with anyio.fail_after(60):
            await test()

    asyncio.run(bounded())


def test_a_daemon_serves_its_state_directory(state: Path) -> None:
    async def test() -> None:
        async with bootstrap.running(settings_of(state)) as daemon:
            assert daemon.address == f"unix:{state}/ffd.sock" and len(daemon.daemon.addresses) == 1
            async with await Client.connect(daemon.address) as client:
                assert (await client.status()).role == "leader"
                result = await client.submit(b"name: hi\ntasks: {a: {run: echo}}\n")
                async for _ in client.watch(result.handle, token="0.0"):
                    pass
                assert (await client.get("hi")).state == "succeeded"
        assert await bootstrap.check(settings_of(state)) == []

    run(test)
    assert not (state / "ffd.sock").exists()
    assert stat.S_IMODE((state / "token.key").stat().st_mode) == 0o600
    assert len((state / "token.key").read_bytes()) == 32


def test_store_check_leaves_the_lease_to_the_daemon(state: Path) -> None:
    async def test() -> None:
        async with bootstrap.running(settings_of(state)) as daemon:
            await daemon.engine.ask(submit_of(task("a")))
            assert await bootstrap.check(settings_of(state)) == []
        assert await bootstrap.check(settings_of(state)) == []
        async with bootstrap.running(settings_of(state)) as daemon:
            assert (await daemon.engine.status()).role == "leader"

    run(test)


def test_tokens_stay_valid_across_restarts(state: Path) -> None:
    async def key() -> bytes:
        async with bootstrap.running(settings_of(state)):
            return (state / "token.key").read_bytes()

    assert asyncio.run(key()) == asyncio.run(key())


def test_token_keys_file_is_validated_and_replaces_the_generated_key(state: Path) -> None:
    keys = state / "keys"
    keys.write_text(f"{'n' * 40}\n{'o' * 40}\n")

    async def test() -> None:
        for name in ("one", "two"):
            settings = settings_of(state / name, token_keys_file=str(keys), listen=(_socket(state),))
            async with bootstrap.running(settings) as daemon:
                assert daemon.daemon._deps.mint(AttemptId(1, "a", 0, 1)).startswith("eyJraWQiOiJmZmQt")
            assert not (state / name / "token.key").exists()
        keys.write_text("short\n")
        with pytest.raises(PluginError, match="too short") as caught:
            async with bootstrap.running(settings):
                raise AssertionError("the daemon should not have started")
        assert caught.value.field == "daemon.token_keys_file"

    run(test)


def test_errors_inside_the_context_manager_propagate_unwrapped(state: Path) -> None:
    async def test() -> None:
        with pytest.raises(Refusal, match="mine"):
            async with bootstrap.running(settings_of(state)):
                raise Refusal("mine")

    run(test)


def test_a_second_daemon_stands_by_and_takes_over(state: Path) -> None:
    async def test() -> None:
        async with bootstrap.running(settings_of(state, http=("http://127.0.0.1:0",))) as first:
            accepted = await first.engine.ask(submit_of(task("a")))
            assert isinstance(accepted, Accepted)
            async with bootstrap.running(settings_of(state, listen=(f"unix:{state}/two.sock",))) as second:
                assert (await second.engine.status()).role == "standby"
                with pytest.raises(Unavailable) as caught:
                    await second.engine.workflow(1)
                assert caught.value.hint.split("\n") == first.daemon.addresses
                first.stop()
                entered = second.daemon.entered
                await entered.wait()
                assert (await second.engine.workflow(accepted.workflow)).handle == "wf.1"

    run(test)


def test_startup_errors_explain_the_cause(state: Path) -> None:
    (state / "file").write_text("")
    busy = f"unix:{state}/busy.sock"

    async def startup_error(settings: Settings) -> str:
        with pytest.raises(PluginError) as caught:
            async with bootstrap.running(settings):
                raise AssertionError("the daemon should not have started")
        return f"{caught.value.message} {caught.value.hint}"

    async def test() -> None:
        assert "state directory" in await startup_error(settings_of(state / "file"))
        assert "did you mean virtual?" in await startup_error(settings_of(state, runtime="virtul"))
        async with bootstrap.running(settings_of(state, listen=(busy,))):
            assert "another daemon is already listening" in await startup_error(settings_of(state, listen=(busy,)))
        assert "mount or create the directory" in await startup_error(settings_of(state, logs_dir=str(state / "none")))
        local_settings = settings_of(state, runtime="local", logs_dir=str(state))
        assert "always stores task logs in the state directory" in await startup_error(local_settings)
        (state / "token.key").write_bytes(b"short")
        assert "damaged" in await startup_error(settings_of(state))

    run(test)


@pytest.mark.safety
def test_rejected_store_password_is_retried_until_a_deadline(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """During a password rotation, the database is updated before the daemon's settings are."""
    errors = [WrongSettings("refused", code="wrong_password")] * 3

    class RotatingPasswordStore(MemoryStore):
        async def __aenter__(self) -> MemoryStore:
            if errors:
                raise errors.pop()
            return self

        async def __aexit__(self, *error: object) -> None: ...

    monkeypatch.setattr(bootstrap, "PASSWORD_PAUSE_MS", 1.0)
    monkeypatch.setattr(registry, "find", partial(_find_with_store, registry.find, RotatingPasswordStore))

    async def test() -> None:
        async with bootstrap.running(settings_of(state, store="changing")) as daemon:
            assert (await daemon.engine.status()).role == "leader"
        errors.extend([WrongSettings("refused", code="wrong_password")] * 2)
        monkeypatch.setattr(bootstrap, "PASSWORD_RETRY_MS", 0.0)
        with pytest.raises(WrongSettings, match="refused"):
            async with bootstrap.running(settings_of(state, store="changing")):
                raise AssertionError("the daemon should not have started")
        assert len(errors) == 1

    run(test)


def _find_with_store(find: Callable[[str, str], object], store: object, kind: str, name: str) -> object:
    return store if name == "changing" else find(kind, name)


@pytest.mark.full
def test_workflow_ids_are_not_reused_after_data_loss(state: Path) -> None:
    """The attempt records and logs of lost workflows are still on disk under their IDs."""

    async def run_one(text: str, **overrides: object) -> str:
        settings = settings_of(state, runtime="local", listen=(_socket(state),), **overrides)
        async with bootstrap.running(settings), await Client.connect(_socket(state)) as client:
            handle = (await client.submit(f"name: hi\ntasks: {{a: {{run: echo {text}}}}}\n".encode())).handle
            async for _ in client.watch("hi", token="0.0"):
                pass
            assert (await client.read_log("hi", "a")).data == f"{text}\n".encode()
            return handle

    async def test() -> None:
        assert await run_one("first") == "hi.1"
        with closing(sqlite3.connect(state / "ffd.db")) as database, closing(sqlite3.connect(state / "old")) as old:
            database.backup(old)
        assert await run_one("lost") == "hi.2"
        for path in state.glob("ffd.db*"):
            path.unlink()
        (state / "old").rename(state / "ffd.db")
        with pytest.raises(PluginError, match="the database has lost commits"):
            await run_one("never")
        assert await run_one("new", accept_loss=True) == "hi.1001"
        assert await run_one("newer") == "hi.1002"
        assert await bootstrap.check(settings_of(state)) == []
        for text in ("one", "two"):
            await run_one(text, store="memory")

    run(test)


def test_daemon_can_start_after_an_insecure_listen_address_was_rejected(state: Path) -> None:
    async def test() -> None:
        with pytest.raises(PluginError, match="refusing to listen"):
            async with bootstrap.running(settings_of(state, listen=("grpc://0.0.0.0:0",))):
                raise AssertionError("the daemon should not have started")
        async with bootstrap.running(settings_of(state)) as daemon:
            assert (await daemon.engine.status()).role == "leader"

    run(test)


def test_advertised_address_must_be_reachable(state: Path) -> None:
    socket = f"unix:{state}/s"

    async def test() -> None:
        async with bootstrap.running(settings_of(state, listen=("grpc://127.0.0.1:0", socket))) as daemon:
            assert (await daemon.engine.status()).leader_address == socket
        with pytest.raises(PluginError, match="cannot connect to the wildcard address") as caught:
            async with bootstrap.running(settings_of(state, advertise="grpcs://0.0.0.0:7443")):
                raise AssertionError("the daemon should not have started")
        assert "Unix socket" in caught.value.hint

    run(test)


def test_tasks_and_clients_can_have_different_advertised_addresses(state: Path) -> None:
    async def test() -> None:
        addresses = {"advertise_to_tasks": "grpc://ffd:7443", "advertise_to_clients": "grpc://head-1:7443"}
        async with bootstrap.running(settings_of(state, **addresses)) as daemon:
            assert (await daemon.engine.status()).leader_address == "grpc://head-1:7443"
            term = daemon.daemon.engine.term
            assert term is not None and term.launcher.address == "grpc://ffd:7443"
        with pytest.raises(PluginError, match="cannot connect to the wildcard address") as caught:
            async with bootstrap.running(settings_of(state, advertise_to_tasks="grpc://[::]:1")):
                raise AssertionError("the daemon should not have started")
        assert caught.value.field == "daemon.advertise_to_tasks"
        with pytest.raises(WrongSettings, match="'nonsense'") as caught:
            async with bootstrap.running(settings_of(state, advertise="nonsense")):
                raise AssertionError("the daemon should not have started")
        assert caught.value.field == "daemon.advertise"

    run(test)


def test_local_runtime_rejects_a_shared_store_by_default(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryStore, "is_shared", True, raising=False)

    async def test() -> None:
        settings = settings_of(state, store="memory", runtime="local")
        with pytest.raises(PluginError, match="cannot be used with the shared memory store") as caught:
            async with bootstrap.running(settings):
                raise AssertionError("the daemon should not have started")
        assert caught.value.field == "daemon.runtime"
        for allowed in (
            settings_of(state, store="memory"),
            msgspec.structs.replace(settings, local=LocalSettings(allow_shared_store=True)),
        ):
            async with bootstrap.running(allowed) as daemon:
                assert (await daemon.engine.status()).role == "leader"

    run(test)


def test_cluster_scales_up_for_pending_tasks(state: Path) -> None:
    """This covers the `virtual` runtime's settings, the demand sent to it and the nodes that it reports."""

    async def test() -> None:
        table = VirtualSettings(places_itself=True, spare="2x8:H100", spare_start_ms=1, spare_life_ms=600_000)
        settings = msgspec.structs.replace(settings_of(state, pretend="1x0"), plugins={"virtual": table})
        async with bootstrap.running(settings) as daemon, await Client.connect(daemon.address) as client:
            document = b"tasks: {a: {run: 'true', env: {VIRTUAL_LOG: hello}, resources: {gpus: 8}, gang: 2}}\n"
            submitted = await client.submit(document)
            async for _ in client.watch(submitted.handle):
                pass
            assert (await client.get(submitted.handle)).state == "succeeded"
            spare = [node for node in await client.nodes() if node.name.startswith("spare-")]
            assert len(spare) == 2
            logs = daemon.engine.logs
            assert (await logs.read(AttemptId(submitted.workflow, "a", 0, 1), 1, 0, 100)).data == b"hello\n"

    run(test)


class RuntimeWithLogStore(VirtualRuntime):
    """A runtime that chooses its own log store."""

    @staticmethod
    def capabilities(settings: VirtualSettings | None) -> Capabilities:
        return Capabilities(runs_images=True, logs="memory")


def test_runtime_can_choose_the_log_store(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    find = registry.find
    monkeypatch.setattr(
        registry, "find", lambda kind, name: RuntimeWithLogStore if kind == "runtime" else find(kind, name)
    )

    async def test() -> None:
        async with bootstrap.running(settings_of(state)) as daemon, await Client.connect(daemon.address) as client:
            submitted = await client.submit(b"tasks: {a: {run: 'true', env: {VIRTUAL_LOG: hello}}}\n")
            async for _ in client.watch(submitted.handle, token="0.0"):
                pass
            logs = daemon.engine.logs
            assert isinstance(logs, MemoryLogs)
            assert (await logs.read(AttemptId(submitted.workflow, "a", 0, 1), 0, 0, 100)).data == b"hello\n"

    run(test)


class OldRuntime:
    """A runtime plugin that implements only the first version of the interface."""

    runs_images = False

    def __init__(self, pretend: str = "") -> None:
        inner = VirtualRuntime(pretend=pretend)
        for name in ("launch", "stop", "list", "watch", "inventory", "forget", "close"):
            setattr(self, name, getattr(inner, name))


class OldStore(MemoryStore):
    """A store plugin that never deletes metadata rows and does not record the format version."""

    database = MemoryDatabase()

    def __init__(self) -> None:
        super().__init__(OldStore.database)

    async def commit(self, batch: Batch) -> Head:
        head = await super().commit(msgspec.structs.replace(batch, format=0))
        self.database.meta.update(batch.rows.meta)
        return head


def test_plugins_written_for_earlier_versions_still_work(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    find = registry.find
    old = {"runtime": OldRuntime, "store": OldStore}
    monkeypatch.setattr(registry, "find", lambda kind, name: old[kind] if name == "old" else find(kind, name))

    async def test() -> None:
        for pretend, node_count in (("20x1:T4", 20), ("18x1:T4", 18)):
            settings = settings_of(state, runtime="old", store="old", pretend=pretend)
            async with bootstrap.running(settings) as daemon, await Client.connect(daemon.address) as client:
                submitted = await client.submit(b"tasks: {a: {run: 'true', image: torch}}\n")
                assert ["`image` is ignored" in text for text in submitted.warnings] == [True]
                async for _ in client.watch(submitted.handle, token="0.0"):
                    pass
                assert (await client.get(submitted.handle)).state == "succeeded"
                assert len(await client.nodes()) == node_count

    run(test)


def test_token_of_an_inactive_attempt_is_superseded(state: Path) -> None:
    async def test() -> None:
        async with bootstrap.running(settings_of(state)) as daemon:
            await daemon.engine.ask(submit_of(task("a")))
            with pytest.raises(Refusal) as caught:
                await daemon.engine.check(AttemptId(1, "a", 0, 9))
            assert caught.value.code == "superseded"

    run(test)


@pytest.mark.full
def test_sigterm_stops_the_daemon_cleanly_and_leaves_tasks_running(state: Path) -> None:
    """A real daemon exits with code 0 on SIGTERM, and the next daemon adopts its running task.

    Tasks inherit the user's umask, but the daemon's own files are private.
    """
    gate = state / "gate"
    os.mkfifo(gate)
    document = {"name": "adopted", "tasks": {"a": {"run": f"umask; cat {gate}"}, "b": {"run": "true", "needs": ["a"]}}}

    async def begin(client: Client) -> None:
        result = await client.submit(json.dumps(document).encode(), format="json")
        async for page in client.watch(result.handle, token="0.0"):
            if any(event.kind == "AttemptRunning" for event in page.events):
                return

    async def finish(client: Client) -> None:
        gate.write_text("resume\n")
        async for _ in client.watch("adopted", token="0.0"):
            pass
        page = await client.get("adopted")
        assert page.state == "succeeded"
        assert (await client.attempts("adopted", "a"))[-1].attempt == 1
        assert (await client.read_log("adopted", "a")).data == b"0002\nresume\n"

    for phase in (begin, finish):
        process = subprocess.Popen(
            [sys.executable, "-m", "ffd.cli.main", "daemon", "run", "--state", str(state), "--listen", _socket(state)],
            stderr=subprocess.PIPE, cwd=Path(bootstrap.__file__).parents[2], umask=0o002,
        )  # fmt: skip
        assert process.stderr is not None
        with process.stderr as lines:
            while "loaded" not in (line := lines.readline().decode()):
                assert line, "the daemon exited before loading its state"
            process.send_signal(signal.SIGHUP)  # as logrotate does
            asyncio.run(_with_client(state, phase))
            process.send_signal(signal.SIGTERM)
            assert process.wait(30) == 0
            assert b"error" not in lines.read()
    daemon_files = [path for path in state.rglob("*") if path != gate and not path.is_relative_to(state / "runs")]
    assert {path.name for path in (*daemon_files, state / "runs") if stat.S_IMODE(path.stat().st_mode) & 0o077} == set()


def _socket(state: Path) -> str:
    return f"unix:{state}/d.sock"


async def _with_client(state: Path, phase) -> None:  # type: ignore[no-untyped-def]
    async with await Client.connect(_socket(state)) as client:
        with anyio.fail_after(60):
            await phase(client)


@pytest.mark.full
def test_sigterm_during_startup_stops_the_daemon_cleanly(state: Path) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "ffd.cli.main", "daemon", "run", "--state", str(state), "--listen", _socket(state)],
        stderr=subprocess.PIPE, cwd=Path(bootstrap.__file__).parents[2],
    )  # fmt: skip
    assert process.stderr is not None
    with process.stderr as lines:
        assert "started" in lines.readline().decode()
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 0
        assert b"Traceback" not in lines.read()


@pytest.mark.parametrize(
    "settings",
    [
        'listen = ["tcp://x:1"]',
        'listen = ["grpcs://127.0.0.1:0"]',
        'runtime = "k8s"',
        'tokens_file = "/nowhere/tokens.toml"',
        'tls_ca = "/nowhere/ca.crt"',
        'tls_ca = "pyproject.toml"',
        "unknown = 1",
    ],
)
def test_invalid_settings_exit_with_code_2(state: Path, settings: str) -> None:
    """Exit code 2 tells a service manager not to restart the daemon."""
    (state / "ffd.toml").write_text(f"[daemon]\n{settings}\n")
    root = Path(bootstrap.__file__).parents[2]
    done = run_ffd("daemon", "run", "--state", state, "--config", state / "ffd.toml", cwd=root)
    assert done.returncode == 2, done.stderr
