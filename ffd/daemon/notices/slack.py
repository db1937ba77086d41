"""Send notices as Slack direct messages. The bot's token needs `users:read`, `users:read.email` and `chat:write`."""

import html
from itertools import groupby
from urllib.parse import urlencode

import msgspec

from ffd.daemon.notices.message import Notice
from ffd.daemon.notices.transport import LOGIN_PAUSE_MS, Unanswered
from ffd.errors import Refusal, Unavailable
from ffd.plugins.event_sink import RetryLater, SinkSettings
from ffd.plugins.sinks.http_endpoint import HttpEndpoint

MAX_REPLY_BYTES = 1 << 20  # A reply repeats the message.
RECIPIENT_ERRORS = ("users_not_found", "user_not_found", "user_disabled", "channel_not_found", "cannot_dm_bot")
SERVER_ERRORS = ("internal_error", "fatal_error")  # After these, and after a 5xx status, the message may be posted.
TOKEN_ERRORS = ("invalid_auth", "not_authed", "account_inactive", "token_revoked", "token_expired")
NO_MESSAGES_TAB = "messages_tab_disabled"
MAX_TEXT_CHARS = 4_000  # Slack splits a longer message.
LOG_LINE = "  |"
# (log lines for each run, characters for each line of details). The first that makes a message fit applies.
SHORTENINGS = ((20, 1_000), (10, 1_000), (10, 300), (5, 300), (3, 200), (1, 120), (1, 60))
# With `parse=none`, the link to the run could not be clicked.
PLAIN_TEXT = {"mrkdwn": "false", "unfurl_links": "false", "unfurl_media": "false"}


class _User(msgspec.Struct):
    id: str = ""


class _Reply(msgspec.Struct):
    ok: bool
    error: str = ""
    user: _User | str = ""


class Slack:
    """The `Transport` for `https://BOT_TOKEN@slack.com`."""

    def __init__(self, settings: SinkSettings) -> None:
        server = settings.server
        self._endpoint = HttpEndpoint(settings)
        self._headers = {
            "authorization": f"Bearer {server.password or server.user}",
            "content-type": "application/x-www-form-urlencoded",
        }

    async def connect(self) -> None:
        await self._endpoint.open()
        await self._call("auth.test")

    async def send(self, notice: Notice) -> None:
        user = (await self._call("users.lookupByEmail", email=notice.address)).user
        if not isinstance(user, _User):
            raise Unavailable("Slack's answer to users.lookupByEmail has no user")
        text = _text_of(notice)
        try:  # `RetryLater` means that nothing was posted. After any other `Unavailable`, the message may have been.
            await self._call("chat.postMessage", channel=user.id, text=text, **PLAIN_TEXT)
        except RetryLater:
            raise
        except Unavailable as error:
            raise Unanswered(error.message) from None

    async def _call(self, method: str, **fields: str) -> _Reply:
        body = urlencode(fields).encode()
        response = await self._endpoint.post(body, self._headers, suffix=f"api/{method}", limit_bytes=MAX_REPLY_BYTES)
        if response.status >= 500:
            raise Unavailable(response.summary)
        response.check(refusals=())
        try:
            reply = msgspec.json.decode(response.body, type=_Reply)
        except msgspec.DecodeError:
            raise Unavailable(f"the answer to {method} is not Slack's; check the sink's URL") from None
        if reply.error in RECIPIENT_ERRORS:
            raise Refusal(f"Slack answered {reply.error}")
        if not reply.ok:
            reason = f"Slack answered {method} with {reply.error}"
            if reply.error == NO_MESSAGES_TAB:
                reason += "; turn on the Messages tab under App Home in the app's settings"
            if reply.error in TOKEN_ERRORS:
                raise RetryLater(f"{reason}; check the bot's token in the sink's url", LOGIN_PAUSE_MS)
            raise Unavailable(reason) if reply.error in SERVER_ERRORS else RetryLater(reason, 0)
        return reply

    async def close(self) -> None:
        await self._endpoint.close()


def _text_of(notice: Notice) -> str:
    """Return a notice as one Slack message. Shorten only the runs' details, so that their names and links stay."""
    lines = f"{notice.subject}\n\n{notice.body}".splitlines()
    for log_lines_count, line_chars in SHORTENINGS:
        kept = []
        for is_log, group in groupby(lines, key=lambda line: line.startswith(LOG_LINE)):
            block = list(group)
            kept += block[-log_lines_count:] if is_log else block
        text = "".join(_escaped_line(line, line_chars) for line in kept)
        if len(text) <= MAX_TEXT_CHARS:
            return text
    return text[:MAX_TEXT_CHARS].rpartition("\n")[0]


def _escaped_line(line: str, detail_chars: int) -> str:
    if line.startswith(" ") and len(line) > detail_chars:
        line = f"{line[:detail_chars]}..."
    return html.escape(f"{line}\n", quote=False)  # No text can mention anybody.
