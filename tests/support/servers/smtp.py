"""A real SMTP server on the loopback interface, with STARTTLS and a login."""

import asyncio
import email
import email.policy
import logging
import re
import ssl
from collections import Counter
from contextlib import contextmanager

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from ffd.testing.ports import free_ports
from support.servers.certificates import write_certificate

USER, PASSWORD = "ffd", "mail-pass-123"


class Mailbox:
    """The server and what it has received.

    Attributes:
        replies: The server's answer to each recipient that it does not accept, such as "550 no such user".
        refusals: Its answer to every `MAIL`, `RCPT` or `DATA` command, by the command's name.
        offers_starttls: Whether a server for `smtp://` offers encryption, from its next start.
        silent_for: The recipients whose messages it takes without ever answering.
    """

    def __init__(self, directory, scheme, addresses):
        self.scheme, self.port = scheme, free_ports(1)[0]
        self.certificate = write_certificate(directory / "smtp.pem", addresses=addresses)
        self.messages, self.replies, self.silent_for = [], {}, set()
        self.sessions = set()  # the connections that have brought a message
        self.refusals, self.offers_starttls = {}, False
        self.logins_count = self.encrypted_count = 0
        self._controller = None

    @property
    def url(self):
        login = "" if self.scheme == "smtp" else f"{USER}:{PASSWORD}@"
        return f"{self.scheme}://{login}127.0.0.1:{self.port}"

    def sink(self, **changes):
        """Return the settings of a sink for this server."""
        options = {"name": "mail", "kind": "user-notices", "url": self.url, "sender": "ffd@example.test"}
        options |= {"domain": "example.test", "tls_ca": "" if self.scheme == "smtp" else str(self.certificate)}
        return options | changes

    def start(self):
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(self.certificate)
        options = {
            "smtp": {"tls_context": tls} if self.offers_starttls else {},
            "smtps": {"ssl_context": tls, "auth_require_tls": False},
            "smtp+starttls": {"tls_context": tls, "require_starttls": True, "auth_required": True},
        }[self.scheme]
        logging.getLogger("mail.log").setLevel(logging.CRITICAL)
        self._controller = Controller(
            self, "127.0.0.1", self.port, server_hostname="mail.test", authenticator=self._log_in, ready_timeout=60,
            **options,
        )  # fmt: skip
        self._controller.start()

    def stop(self):
        if self._controller is not None:
            asyncio.run_coroutine_threadsafe(self._drain(), self._controller.loop).result()
            self._controller.stop()
            self._controller = None

    def hang_up(self):
        async def close():
            for session in self.sessions:
                if session.transport is not None:
                    session.transport.abort()
            await asyncio.sleep(0)

        asyncio.run_coroutine_threadsafe(close(), self._controller.loop).result()

    async def _drain(self):
        """Let the connections that the client has left close themselves, so that none is garbage later."""
        self.silent_for = set()
        if sessions := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(sessions, timeout=5)
        await asyncio.sleep(0.02)

    def _log_in(self, server, session, envelope, mechanism, login):
        self.logins_count += 1
        return AuthResult(success=(login.login, login.password) == (USER.encode(), PASSWORD.encode()), handled=False)

    async def handle_MAIL(self, server, session, envelope, address, options):
        if "MAIL" not in self.refusals:
            envelope.mail_from = address
        return self.refusals.get("MAIL", "250 OK")

    async def handle_RCPT(self, server, session, envelope, address, options):
        if "RCPT" in self.refusals:
            return self.refusals["RCPT"]
        if address not in self.replies:
            envelope.rcpt_tos.append(address)
        return self.replies.get(address, "250 OK")

    async def handle_DATA(self, server, session, envelope):
        if "DATA" in self.refusals:
            return self.refusals["DATA"]
        self.encrypted_count += session.ssl is not None
        message = email.message_from_bytes(envelope.content.replace(b"\r\n", b"\n"), policy=email.policy.default)
        assert envelope.rcpt_tos == [message["To"]]
        self.messages.append(message)
        self.sessions.add(server)
        while message["To"] in self.silent_for:
            await asyncio.sleep(0.01)
        return "250 OK"

    def to(self, user):
        return [message for message in self.messages if message["To"] == f"{user}@example.test"]

    def subjects(self, user="ana"):
        return [message["Subject"].removeprefix("[ffd] ") for message in self.to(user)]

    def body(self, user="ana"):
        """Return the text of the user's latest message."""
        return self.to(user)[-1].get_content()

    def counts(self, user="ana"):
        """Add up the runs in the user's subjects by their news, as in `{"failed": 3, "succeeded": 7}`."""
        counts = Counter()
        for subject in self.subjects(user):
            if digest := re.fullmatch(r"[\d,]+ runs?: (.*)", subject):
                for count, what in (part.split(" ", 1) for part in digest[1].split(", ")):
                    counts[what] += int(count.replace(",", ""))
            else:
                counts[subject.split(" ", 1)[1]] += 1
        return counts


@contextmanager
def mail_server(directory, scheme="smtp+starttls", addresses=("127.0.0.1",)):
    mailbox = Mailbox(directory, scheme, addresses)
    mailbox.start()
    try:
        yield mailbox
    finally:
        mailbox.stop()
