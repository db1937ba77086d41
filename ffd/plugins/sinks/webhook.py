"""Export events as webhooks, following the Standard Webhooks specification, or as Slack messages."""

from __future__ import annotations

import base64
import hmac
import html
import math
import time
from collections.abc import Sequence

import msgspec

from ffd.plugins.event_sink import Message, PublicEvent, RetryLater, SinkContext, SinkSettings, SinkTraits
from ffd.plugins.sinks.http_endpoint import HttpEndpoint

REFUSALS = (400, 413, 422)  # these concern one event; other errors, such as 401 and 404, would hit every event
GONE = 410
MAX_SLACK_CHARS = 1_000


class WebhookSink:
    """A sink that sends one POST request for each event."""

    def __init__(self, settings: SinkSettings, context: SinkContext) -> None:
        self._endpoint = HttpEndpoint(settings)
        self._keys = settings.signing_keys()
        self._is_slack = settings.format == "slack"

    @staticmethod
    def traits(settings: SinkSettings) -> SinkTraits:
        return SinkTraits(batch_count=1, default_types=("workflow.ended:failed",) if settings.format == "slack" else ())

    async def connect(self) -> None:
        await self._endpoint.open()

    async def last_key(self) -> None:
        return None

    async def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            body = slack_body(message.event) if self._is_slack else message.body
            response = await self._endpoint.post(body, self._headers(message.key, body))
            if response.status == GONE:
                reason = "the endpoint is gone, so delivery has stopped until a restart or a replay"
                raise RetryLater(f"{reason}: {response.summary}", math.inf)
            response.check(REFUSALS)

    def _headers(self, message_id: str, body: bytes) -> dict[str, str]:
        timestamp = str(int(time.time()))  # of this try, because receivers reject old timestamps
        headers = {"webhook-id": message_id, "webhook-timestamp": timestamp}
        if self._keys:
            signed = f"{message_id}.{timestamp}.".encode() + body
            signatures = (base64.b64encode(hmac.digest(key, signed, "sha256")).decode() for key in self._keys)
            headers["webhook-signature"] = " ".join(f"v1,{signature}" for signature in signatures)
        return headers

    async def close(self) -> None:
        await self._endpoint.close()


def slack_body(event: PublicEvent) -> bytes:
    """Format an event for a Slack incoming webhook. Text from users cannot mention anybody or add formatting."""
    text = f"{event.workflow} ({event.project}): {event.text}" if event.workflow else event.text
    escaped = html.escape(text[:MAX_SLACK_CHARS], quote=False)
    return msgspec.json.encode({"text": escaped, "mrkdwn": False, "unfurl_links": False, "unfurl_media": False})
