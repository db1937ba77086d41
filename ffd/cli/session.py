"""What every verb gets: the options that all share, the resolved configuration, and calls to the daemon.

One Session per invocation, as click's `ctx.obj`. `connect` is the only way to the network, so tests put another network
there. Never here: what a verb does, how errors become exit codes (`main`).
"""

from __future__ import annotations

import math
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

import click

from ffd import contexts
from ffd.errors import FfdError, Unavailable

if TYPE_CHECKING:
    from ffd.client.client import Client

T = TypeVar("T")
Connect = Callable[[contexts.Config], Awaitable["Client"]]


async def connect(config: contexts.Config) -> Client:
    """A client of the configured daemon; lazy, so an absent daemon shows at the first call."""
    from ffd.client.client import Client

    client = await Client.connect(config.address.text, project=config.project.text, token=config.token.text)
    client.tell_waits(say_wait)
    client.outlast_outages()
    return client


def say_wait(error: FfdError, left_s: float) -> None:
    """What is waited for; `left_s` is infinite for what goes on whenever the daemon works again."""
    from ffd.view import terminal

    most = "" if left_s == math.inf else f" for up to {terminal.duration(round(left_s) * 1000)}"
    terminal.say(f"waiting{most}: {error.message}")


class Session:
    """One invocation of the command line."""

    def __init__(self, connect: Connect = connect) -> None:
        self.connect = connect
        self.flags: dict[str, str] = {}
        self.no_input = False
        self._config: contexts.Config | None = None

    @property
    def config(self) -> contexts.Config:
        """Resolved once, after all options were read."""
        if self._config is None:
            self._config = contexts.resolve(self.flags)
        return self._config

    def may_ask(self) -> bool:
        """Whether a person is there to answer a question."""
        return not self.no_input and sys.stdin.isatty() and sys.stderr.isatty()

    @asynccontextmanager
    async def client(self, config: contexts.Config | None = None) -> AsyncIterator[Client]:
        """A connected client, closed at the end."""
        async with await self.connect(config or self.config) as client:
            yield client

    def call(self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Run one asynchronous piece of work with a client, and return what it returns."""

        async def body() -> T:
            async with self.client() as client:
                return await work(client)

        return run_async(lambda: self._or_alone(body, _no_daemon))

    def read(self, work: Callable[[Client], Awaitable[T]]) -> T:
        """As `call`, for work that changes nothing: where no daemon runs it reads the saved state."""

        async def body() -> T:
            async with self.client() as client:
                return await work(client)

        async def alone() -> T:
            from ffd.cli import embedded

            if not embedded.has_state(self.config):
                await _no_daemon()
            async with embedded.saved(self.config) as config, self.client(config) as client:
                found = await work(client)
                await embedded.say_unfinished(client, self.config)
                return found

        return run_async(lambda: self._or_alone(body, alone))

    async def _or_alone(self, body: Callable[[], Awaitable[T]], alone: Callable[[], Awaitable[T]]) -> T:
        """What `body` returns; `alone` instead where nobody chose a daemon and none was there."""
        is_alone = self.is_alone()
        try:
            return await body()
        except Unavailable:
            if not is_alone:
                raise
        return await alone()

    def is_alone(self) -> bool:
        """Whether no daemon runs where the user's own would, and nobody named another."""
        from ffd.cli import embedded

        return not self.config.chosen and not embedded.is_listening(self.config.address.text)


async def _no_daemon() -> NoReturn:
    raise Unavailable("no daemon is running", hint="start one with `ffd daemon run`, in another terminal")


def run_async(body: Callable[[], Awaitable[T]]) -> T:
    """Run `body` on a fresh event loop."""
    import anyio

    return anyio.run(body)


# ---------------------------------------------------------------------------------------------------- shared options


def _flag(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    """Remember an option in the session; the one after the verb wins over the one before it."""
    if value and param.name:
        ctx.ensure_object(Session).flags[param.name] = value


def _no_input(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    if value:
        ctx.ensure_object(Session).no_input = True


def shared_options() -> list[click.Option]:
    """The options that go before the verb or behind it."""

    def option(*names: str, **more: Any) -> click.Option:
        return click.Option(names, expose_value=False, **more)

    return [
        option(
            "--address",
            metavar="ADDR",
            callback=_flag,
            help="Address of the daemon: unix:PATH, grpc://HOST:PORT or grpcs://HOST:PORT.",
        ),
        option("--context", metavar="NAME", callback=_flag, help="Use the daemon saved under this name (see ffd ctx)."),
        option("--project", metavar="PROJECT", callback=_flag, help="The project to work in."),
        option("--no-input", is_flag=True, callback=_no_input, help="Never ask questions."),
    ]


class Verb(click.Command):
    """A verb that talks to a daemon: its own options, and the shared ones behind them."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, **more)
        self.params.extend(shared_options())


pass_session = click.make_pass_decorator(Session, ensure=True)

# --------------------------------------------------------------------------------------------- options of several verbs

KEY = click.option(
    "--idempotency-key", "key", default="", help="Repeating a command with the same key has no further effect."
)


def read_labels(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> dict[str, str]:
    """The callback of a repeatable option KEY=VALUE."""
    found = {}
    for text in given:
        key, equals, value = text.partition("=")
        if not key or not equals:
            raise click.BadParameter(f'"{text}": expected KEY=VALUE, such as rack=r7')
        found[key] = value
    return found


class DurationType(click.ParamType[int]):
    """A duration as text, in milliseconds; a bare number is seconds."""

    name = "DURATION"

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        from ffd.core.document.scalars import InvalidScalar, duration_ms

        try:
            return duration_ms(f"{value}s" if value.isdecimal() else value)
        except InvalidScalar as wrong:
            raise click.BadParameter(f"{wrong.message}; {wrong.hint}" if wrong.hint else wrong.message) from None
