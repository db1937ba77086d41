"""The `ffd web` command."""

import os
import socket
import sys
import threading
import webbrowser
from functools import partial
from typing import TYPE_CHECKING

import anyio
import click

from ffd.cli import output
from ffd.cli.access.login import has_browser
from ffd.cli.refs import TARGET, Target, find_task
from ffd.cli.session import ClientCommand, Session, pass_session, variables_for
from ffd.display import terminal
from ffd.errors import Refusal
from ffd.host.web_links import page_url
from ffd.portable.addresses import split_address

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.portable.contexts import Config

HOST = "127.0.0.1"


@click.command(cls=ClientCommand)
@click.argument("target", type=TARGET, metavar="[REF]", required=False)
@click.option("--local", is_flag=True, help="Use a local port even if the daemon has a public URL.")
@click.option("--port", type=click.IntRange(1, 65_535), help="The local port. Implies --local. Default: a free one.")
@click.option("--no-browser", is_flag=True, help="Only print the link.")
@pass_session
def web(session: Session, target: Target | None, local: bool, port: int | None, no_browser: bool) -> None:
    """Open the web interface, or the page of a run or task.

    If the daemon has a public URL, the command opens that and exits. Otherwise, it serves the pages on 127.0.0.1 with
    your credentials until you press ctrl+c. Do not share the link that it then prints. While no daemon is running, the
    pages show the saved state.
    """
    may_open = not no_browser and has_browser()

    async def work(client: Client, config: Config) -> None:
        public_url = (await client.status()).public_url
        page = await _resolve(client, target) if target else ("", "", -1)
        if public_url.startswith(("http://", "https://")) and split_address(public_url) and not (local or port):
            output.write(page_url(public_url, *page) + "\n")
            if may_open:
                webbrowser.open(page_url(public_url, *page))
        else:
            if session.has_no_daemon():
                terminal.say("no daemon is running, so the pages show the saved state until one starts")
            await _serve(config, page, port or 0, may_open)

    session.browse(work)


async def _resolve(client: Client, target: Target) -> tuple[str, str, int]:
    """Return the workflow's ID, so that the link keeps its meaning, with the task and the item."""
    workflow = await client.get(target.workflow)
    if target.task:
        await find_task(client, target)
    return str(workflow.id), target.task, target.item


async def _serve(config: Config, page: tuple[str, str, int], port: int, may_open: bool) -> None:
    from ffd.cli.viewing.web_proxy import LocalProxy

    proxy = LocalProxy(config.address.text, config.token.text, partial(variables_for, config))
    try:
        listener = socket.create_server((HOST, port))
    except OSError as error:
        message = f"cannot listen on {HOST}:{port}: {os.strerror(error.errno or 0)}"
        raise Refusal(message, code="conflict", hint="omit --port to use a free port") from None
    with listener:
        async with proxy.serving(listener):
            if not await proxy.has_pages():
                hint = "it needs daemon.web = true"
                raise Refusal("this daemon does not serve the web interface", code="unsupported", hint=hint)
            base_url = f"http://{HOST}:{listener.getsockname()[1]}"
            output.write(page_url(base_url, *page, key=proxy.key) + "\n")
            terminal.say("this link acts with your rights until you press ctrl+c, so do not share it")
            if may_open:  # Without BROWSER, macOS passes the URL through a pipe.
                is_private = sys.platform == "darwin" and "BROWSER" not in os.environ
                url = page_url(base_url, *page, key=proxy.key if is_private else proxy.own_user_key)
                threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()  # some browsers block
            await anyio.sleep_forever()
