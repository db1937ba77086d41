"""Stop a command such as `ffd backup` from using the local state directory if the user has selected another daemon.

The address alone cannot tell: `localhost` may be a port forwarded to a cluster, and a public name may be this machine.
So the selected daemon is compared with the holder of the leader's lease in the local database.
"""

import socket
import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

import anyio

from ffd.cli.session import Session, run_async
from ffd.display import terminal
from ffd.errors import FfdError, Refusal
from ffd.host.config.settings import Settings
from ffd.portable import contexts

STATUS_S = 10.0
HINT = (
    "run the command on the daemon's machine or, with `kubectl exec`, in its pod; "
    "to use this machine's state, pass --config or --state"
)


def require_selected_state(session: Session, settings: Settings) -> None:
    """Raise Refusal if an address or context selects a daemon that does not use the state directory in `settings`.

    If the daemon does not answer, but seems to belong on this machine, only warn.
    """
    config, state_dir = session.config, settings.daemon.state_dir
    address = config.address.text
    if not config.chosen or address in (*settings.daemon.listen, contexts.state_address(state_dir)):
        return
    selected = f"the daemon at {address} (from {config.address.origin})"
    is_owner = run_async(lambda: _uses_state(session, state_dir))
    if is_owner is None and (config.state.origin != contexts.BUILT_IN or _is_on_this_machine(address)):
        terminal.say(f"warning: using {state_dir}, which may not be the state of {selected}; pass --state to confirm")
    elif not is_owner:
        raise Refusal(f"this command works on local files, and cannot reach those of {selected}", hint=HINT)


def warn_of_other_state(session: Session, settings: Settings) -> None:
    """Print a warning wherever `require_selected_state` would refuse or warn."""
    try:
        require_selected_state(session, settings)
    except Refusal as error:
        terminal.say(f"warning: {error.message}; using {settings.daemon.state_dir}")


async def _uses_state(session: Session, state_dir: str) -> bool | None:
    """Return whether the selected daemon uses the SQLite database in `state_dir`, or None if it does not answer."""
    status = None
    with anyio.move_on_after(STATUS_S), suppress(FfdError):
        async with session.client() as client:
            status = await client.status()
    if status is None:
        return None
    try:
        with closing(sqlite3.connect(f"{Path(state_dir, 'ffd.db').absolute().as_uri()}?mode=ro", uri=True)) as db:
            epoch, owner = db.execute("SELECT epoch, owner FROM lease").fetchone()  # owner is HOST:PID:RANDOM
    except sqlite3.Error:
        return False
    has_right_pid = status.role == "standby" or f":{status.pid}:" in owner
    return status.store == "sqlite" and status.epoch == epoch and has_right_pid


def _is_on_this_machine(address: str) -> bool:
    try:
        host = urlsplit(address if "://" in address else f"//{address}").hostname or ""
    except ValueError:
        return False
    names = ("localhost", socket.gethostname().partition(".")[0].lower())
    return address.startswith("unix:") or host in ("127.0.0.1", "::1") or host.partition(".")[0] in names
