"""Export events as webhooks, following the Standard Webhooks specification, or as Slack messages."""

import base64
import hmac
import html
import math
import time
from collections.abc import Sequence

import anyio
import msgspec

from ffd.host.web_links import page_url
from ffd.plugins.event_sink import Message, PublicEvent, RetryLater, SinkContext, SinkSettings, SinkTraits
from ffd.plugins.sinks.http_endpoint import HttpEndpoint

REFUSALS = (400, 413, 422)  # these concern one event; other errors, such as 401 and 404, would hit every event
GONE = 410
MAX_SLACK_CHARS = 1_000
_SLACK_EVENTS_COUNT = 30  # in one message, which Slack cuts at 40,000 characters
_SLACK_PAUSE_S = 1.0  # Slack allows one message a second


class WebhookSink:
    """A sink that sends one POST request for each event. For Slack, it joins the events that wait into one message."""

    def __init__(self, settings: SinkSettings, context: SinkContext) -> None:
        self._endpoint = HttpEndpoint(settings)
        self._keys = settings.signing_keys()
        self._is_slack = settings.format == "slack"
        self._public_url = context.public_url
        self._next_post_s = -math.inf

    @staticmethod
    def traits(settings: SinkSettings) -> SinkTraits:
        if settings.format == "slack":
            pause_ms = round(_SLACK_PAUSE_S * 1000)
            default_types = (
                "workflow.ended:failed",
                "item.needs_attention",
                "workflow.doubted",
                "tenant.budget_reached",
            )
            return SinkTraits(_SLACK_EVENTS_COUNT, pause_ms, default_types=default_types)
        return SinkTraits(batch_count=1)

    async def connect(self) -> None:
        await self._endpoint.open()

    async def last_key(self) -> None:
        return None

    async def send(self, messages: Sequence[Message]) -> None:
        if not self._is_slack:
            for message in messages:
                url = _link(self._public_url, message.event)
                body = b'%s,"url":%s}' % (message.body[:-1], msgspec.json.encode(url)) if url else message.body
                await self._post(message.key, body)
            return
        await anyio.sleep_until(self._next_post_s)
        try:
            await self._post(
                messages[-1].key, slack_body(*(each.event for each in messages), public_url=self._public_url)
            )
        finally:
            self._next_post_s = anyio.current_time() + _SLACK_PAUSE_S

    async def _post(self, key: str, body: bytes) -> None:
        response = await self._endpoint.post(body, self._headers(key, body))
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


def _link(public_url: str, event: PublicEvent) -> str:
    """Return the URL of the event's run, task or item in the web interface, or ""."""
    item = -1 if event.item is None else event.item
    return page_url(public_url, str(event.workflow_id), event.task, item) if event.workflow_id else ""


def slack_body(event: PublicEvent, *more: PublicEvent, public_url: str = "") -> bytes:
    """Format events for a Slack incoming webhook, one on each line.

    Text from users cannot mention anybody, add formatting or start a line.
    """
    lines = []
    for each in (event, *more):
        text = f"{each.workflow} ({each.project}): {each.text}" if each.workflow else each.text
        link = _link(public_url, each)
        lines.append(" ".join(text[:MAX_SLACK_CHARS].splitlines()) + (link and f" {link}"))
    escaped = html.escape("\n".join(lines), quote=False)
    return msgspec.json.encode({"text": escaped, "mrkdwn": False, "unfurl_links": False, "unfurl_media": False})
