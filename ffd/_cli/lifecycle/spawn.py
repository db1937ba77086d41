"""Start a daemon in a process that has no terminal, pipe or parent, and wait until it is ready."""

from __future__ import annotations

import json
import os
import select
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, NamedTuple

from ffd._host.installation import module_command
from ffd.errors import PluginError, Refusal, Unavailable, WrongSettings

LOG_FILE = "daemon.log"
LOG_BYTES = 10 << 20  # a larger log is renamed when the next daemon starts
BACKGROUND_FILE = "background.json"  # describes the running background daemon
STOPPED_FILE = "background.stopped"  # touched when a background daemon is asked to stop
READY_TIMEOUT_S = 120
ERRORS = {kind.__name__: kind for kind in (Refusal, Unavailable, WrongSettings)}


class Background(NamedTuple):
    """The options for starting a background daemon with the same settings as the temporary daemon that it replaces."""

    state_dir: str
    address: str
    runtime: str
    containers: bool

    def start(self) -> None:
        start_process(self.state_dir, {"background": self._asdict()})


def last_background(state_dir: str) -> Background | None:
    """Return the options that a background daemon recorded in the state directory, or None if there is no record.

    A killed daemon leaves its record behind, so a result does not prove that the daemon is running.
    """
    try:
        return Background(**json.loads(Path(state_dir, BACKGROUND_FILE).read_bytes()))
    except (OSError, ValueError, TypeError):
        return None


def start_process(state_dir: str, request: dict[str, Any]) -> dict[str, Any]:
    """Start a daemon in a new process, and return its `address` and `pid` once it is ready.

    `request` says which daemon to start. `ffd daemon start` passes its options as `{"config": ..., "flags": ...}`.
    `Background` passes its fields as `{"background": ...}`. Raise the daemon's error if it cannot start.
    """
    log_path = Path(state_dir, LOG_FILE)
    command = (*module_command("ffd._cli.lifecycle.daemon_process"), json.dumps(request))
    with (
        _open_log(log_path) as log,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, start_new_session=True
        ) as process,
    ):
        assert process.stdout is not None
        poller = select.poll()
        poller.register(process.stdout, select.POLLIN)
        if not poller.poll(READY_TIMEOUT_S * 1000):
            raise Unavailable(f"the daemon is still starting after {READY_TIMEOUT_S} s", hint=f"see {log_path}")
        line = process.stdout.readline()
    if not line:
        raise PluginError("the daemon exited while it was starting", hint=f"see {log_path}")
    answer: dict[str, Any] = json.loads(line)
    if "error" in answer:
        raise ERRORS.get(answer.pop("error"), PluginError)(**answer)
    return answer


def _open_log(path: Path) -> IO[bytes]:
    with suppress(OSError):
        if path.stat().st_size > LOG_BYTES:
            path.replace(f"{path}.1")
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab")
