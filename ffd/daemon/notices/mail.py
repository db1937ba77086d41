"""Hand notices to the site's SMTP server. `smtplib` blocks, so each conversation runs in a thread."""

import asyncio
import smtplib
import socket
import ssl
from contextlib import suppress
from email.charset import QP, Charset
from email.header import Header
from email.message import Message
from email.utils import formatdate

import anyio
import anyio.to_thread

from ffd.daemon.notices.message import Notice
from ffd.daemon.notices.transport import LOGIN_PAUSE_MS, Postponed, Rejected, Unanswered
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.plugins.event_sink import RetryLater, SinkSettings
from ffd.plugins.sinks.tls import tls_context

PORTS = {"smtp": 25, "smtp+starttls": 587, "smtps": 465}
REPLY_TIMEOUT_S = 20.0
CONFIRM_TIMEOUT_S = 120.0  # A server may scan a message before it confirms it, and giving up early causes a duplicate.
MESSAGE_TIMEOUT_S = 180.0  # for a server that answers, but a byte at a time
IDLE_S = 3.0  # The connection stays open this long for the next message, which saves a handshake and a login.
CLOSING = 421  # It can answer any command, and concerns every recipient.
# The status codes of RFC 3463 that say that a mailbox does not exist or is closed. Servers also answer RCPT with a
# refusal of the sender (5.1.0, 5.1.7, 5.1.8, 5.7.x), and a wrong `domain` gives 5.1.2.
NO_MAILBOX = ("5.1.1", "5.1.3", "5.1.4", "5.1.6", "5.1.10", "5.2.1")
SETUP_HINT = "check the sink's url, sender and domain; the news waits until the server takes it"


class MailServer:
    """The `Transport` for `smtp://`, `smtp+starttls://` and `smtps://`."""

    def __init__(self, settings: SinkSettings) -> None:
        self._settings = settings
        self._tls: ssl.SSLContext | None = None
        self._idle: tuple[_Session, asyncio.TimerHandle] | None = None

    async def connect(self) -> None:
        self._tls = await tls_context(self._settings)  # Without a context, smtplib verifies no certificate.
        if self._tls is None:
            self._tls = _unverified_context()
        await self._converse(None)

    async def send(self, notice: Notice) -> None:
        await self._converse(notice)

    async def _converse(self, notice: Notice | None) -> None:
        session = self._take_idle() or _Session(self._settings, self._tls)
        try:
            with anyio.fail_after(MESSAGE_TIMEOUT_S):
                await anyio.to_thread.run_sync(session.run, notice, abandon_on_cancel=True)
            self._idle = session, asyncio.get_running_loop().call_later(IDLE_S, self._close_idle)
        except OSError as error:  # This includes timeouts, and the errors of smtplib and ssl.
            raise _classify(error, session.is_sending) from None
        finally:
            if self._idle is None:
                session.abandon()

    def _take_idle(self) -> _Session | None:
        if self._idle is None:
            return None
        (session, timer), self._idle = self._idle, None
        timer.cancel()
        return session

    def _close_idle(self) -> None:
        if session := self._take_idle():
            session.quit()

    async def close(self) -> None:
        self._close_idle()


class _Session:
    """One blocking connection to the server. `is_sending` says whether the server may have the current message."""

    def __init__(self, settings: SinkSettings, tls: ssl.SSLContext | None) -> None:
        self.is_sending = False
        self._settings = settings
        self._tls = tls
        self._client: smtplib.SMTP | None = None
        self._is_abandoned = False

    def run(self, notice: Notice | None) -> None:
        """Log in unless the connection still works, and send the notice if there is one. An error closes it."""
        has_succeeded = False
        try:
            client = self._working_client() or self._log_in()
            if notice is not None and not self._is_abandoned:
                sender = self._settings.sender
                self.is_sending = True
                _set_timeout(client, CONFIRM_TIMEOUT_S)
                client.sendmail(sender, [notice.address], _encode(notice, sender))
                _set_timeout(client, REPLY_TIMEOUT_S)
            has_succeeded, self.is_sending = True, False
        finally:
            if self._client is not None and (self._is_abandoned or not has_succeeded):
                self._client.close()

    def _working_client(self) -> smtplib.SMTP | None:
        if self._client is not None:
            with suppress(OSError):
                if self._client.rset()[0] == 250:
                    return self._client
            self._client.close()
        return None

    def _log_in(self) -> smtplib.SMTP:
        server = self._settings.server
        name, port = server.hosts[0]
        host = name.strip("[]")
        if server.scheme == "smtps":
            client: smtplib.SMTP = smtplib.SMTP_SSL(timeout=REPLY_TIMEOUT_S, context=self._tls)
        else:
            client = smtplib.SMTP(timeout=REPLY_TIMEOUT_S)
        self._client = client
        # The certificate must have this name. Given a host, the constructor would block where `abandon` cannot act.
        client._host = host  # type: ignore[attr-defined]
        code, reply = client.connect(host, port or PORTS[server.scheme])
        if code != 220:
            raise smtplib.SMTPConnectError(code, reply)
        client.ehlo_or_helo_if_needed()
        if server.scheme == "smtp+starttls" or (server.scheme == "smtp" and client.has_extn("starttls")):
            client.starttls(context=self._tls)
            client.ehlo_or_helo_if_needed()  # What the server offered before the handshake no longer counts.
        if server.user:
            client.login(server.user, server.password)
        return client

    def quit(self) -> None:
        """Close an idle connection without blocking."""
        if self._client is not None and self._client.sock is not None:
            with suppress(OSError):
                self._client.sock.setblocking(False)
                self._client.send("QUIT\r\n")
            self._client.close()

    def abandon(self) -> None:
        """End the thread, if it still runs, by shutting down its socket."""
        self._is_abandoned = True
        if connection := self._client and self._client.sock:
            with suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)  # `SSLSocket.shutdown` would turn TLS off first.


def _unverified_context() -> ssl.SSLContext:
    """Return the context for `smtp://`, which encrypts if it can. A local relay often has a self-signed certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _set_timeout(client: smtplib.SMTP, timeout_s: float) -> None:
    if client.sock is not None:
        client.sock.settimeout(timeout_s)


def _encode(notice: Notice, sender: str) -> str:
    """Format a notice as ASCII. `EmailMessage` would take several times as long."""
    message, charset = Message(), Charset("utf-8")
    charset.body_encoding = QP
    subject = notice.subject.replace("=?", "= ?")  # Mail programs would decode an encoded word.
    message["From"], message["To"], message["Date"] = sender, notice.address, formatdate(usegmt=True)
    message["Subject"] = Header(subject, header_name="Subject").encode()
    message["Message-ID"] = f"<{notice.key}@{sender.rpartition('@')[2]}>"
    message["Auto-Submitted"] = "auto-generated"
    message.set_payload(notice.body, charset)
    return message.as_string()


def _classify(error: OSError, is_sending: bool) -> FfdError:
    """Convert an error to those of `Transport.send`."""
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        code, reply = next(iter(error.recipients.values()))
    elif isinstance(error, smtplib.SMTPResponseException):
        code, reply = error.smtp_code, error.smtp_error  # type: ignore[assignment]
    else:
        reason = f"the mail server failed: {str(error) or 'timed out'}"
        if isinstance(error, ssl.SSLCertVerificationError):
            return Unavailable(reason, hint="if a private CA signed its certificate, set tls_ca")
        return Unanswered(reason) if is_sending else Unavailable(reason)
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
    reason = f"the mail server answered {code} {text}"
    if isinstance(error, smtplib.SMTPAuthenticationError):
        return RetryLater(f"{reason}; check the user and the password in the sink's url", LOGIN_PAUSE_MS)
    if code == CLOSING:
        return Unavailable(reason)
    if not is_sending:  # The server has refused the connection, the greeting or STARTTLS.
        return RetryLater(reason, LOGIN_PAUSE_MS) if code >= 500 else Unavailable(reason)
    if code < 500:
        return Unavailable(reason) if isinstance(error, smtplib.SMTPSenderRefused) else Postponed(reason)
    if isinstance(error, smtplib.SMTPRecipientsRefused) and text.partition(" ")[0] in NO_MAILBOX:
        return Refusal(reason)
    return Rejected(reason, hint=SETUP_HINT)
