"""The task wrapper's calls to the daemon. They block, and wait for as long as no daemon leads."""

from __future__ import annotations

import http.client
import json
import time
from contextlib import suppress
from typing import Any

from ffd.errors import FfdError, Unavailable, why_unreachable
from ffd.sdk.blob_client import BlobClient, exchange
from ffd.sdk.context import content_of, read_env
from ffd.sdk.lines import notice
from ffd.sdk.retry import delays_s
from ffd.sdk.target import Target

FIRST_POLL_S, MAX_POLL_S = 0.02, 0.5
OUTAGE_NOTICE_S = 5.0
PHASE_CHARS = 120


class DaemonLink:
    """The connection of one replica.

    Attributes:
        blobs: The client for the project's blobs.
    """

    def __init__(self) -> None:
        self.blobs = BlobClient.for_task()
        self._env = read_env()
        self._target = Target(self._env.address)

    def phase(self, text: str) -> None:
        """Say what the wrapper is doing, for `ffd why`. This counts as activity. It is tried only once."""
        with suppress(FfdError):
            self._try("phase", {"rank": self._env.rank, "phase": text[:PHASE_CHARS]})

    def wait_for_gang(self, phase: str, parts: dict[str, str] | None = None) -> list[dict[str, str]]:
        """Report "ready" or "finished", and wait until the replica may proceed (see `ffd.daemon._backend.staging`).

        Return what the other replicas have stored, in the order of their ranks.
        """
        delay_s, body = FIRST_POLL_S, {"rank": self._env.rank, "phase": phase, "parts": parts or {}}
        while not (state := self.post("phase", body))["proceed"]:
            time.sleep(delay_s)
            delay_s = min(2 * delay_s, MAX_POLL_S)
        return list(state["parts"])

    def post(self, route: str, body: dict[str, Any]) -> Any:
        """Call a route of the task API, and return its response. Raise `Refusal` if the daemon rejects the call."""
        delays, notice_at_s = delays_s(), time.monotonic() + OUTAGE_NOTICE_S
        while True:
            try:
                return self._try(route, body)
            except Unavailable as error:
                if time.monotonic() > notice_at_s:
                    notice_at_s = float("inf")
                    notice(f"{error.message}; waiting for the daemon")
                time.sleep(next(delays))

    def _try(self, route: str, body: dict[str, Any]) -> Any:
        token, data = content_of(self._env.token_path) or self._env.token, json.dumps(body).encode()
        try:
            response = exchange(self._target.address, "POST", f"/api/v1/task/{route}", data, token, "application/json")
            fields = json.loads(response.body or b"{}")
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise self._target.left(f"cannot be reached: {why_unreachable(error) or 'no response'}") from None
        if response.status < 300:
            return fields
        code, detail = fields.get("code", "unavailable"), fields.get("detail", f"HTTP status {response.status}")
        raise self._target.fault(response.status < 500, code, detail, fields.get("hint", ""), fields.get("field", ""))
