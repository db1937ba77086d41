"""The mail transport against a real SMTP server, Slack's against a stand-in, and the settings of both."""

import json
import socket
import ssl
import threading
from contextlib import asynccontextmanager, suppress
from random import Random

import anyio
import pytest
from aiohttp import web
from support.servers.certificates import write_certificate
from support.servers.smtp import mail_server

from ffd.daemon.notices import mail
from ffd.daemon.notices.mail import MailServer
from ffd.daemon.notices.message import Notice, body_of, subject_of
from ffd.daemon.notices.outbox import News
from ffd.daemon.notices.slack import MAX_TEXT_CHARS, Slack
from ffd.daemon.notices.transport import LOGIN_PAUSE_MS, Postponed, Rejected, Unanswered
from ffd.errors import Refusal, Unavailable
from ffd.plugins.event_sink import RetryLater, SinkSettings

pytestmark = [pytest.mark.anyio, pytest.mark.process]
NOTICE = Notice("abc", "ana@example.test", "[ffd] a.1 failed", "text\n")
HOSTILE = "x\r\nBcc: eve@example.test\r\n.\r\n=?utf-8?q?=0ABcc:_eve?= \u2028\x1b[2J<!channel> <@U1> ü\udc80"


async def hostile_notice():
    async def describe(news):
        return [HOSTILE, "y" * 5_000]

    news = [News("a.1", "lab", f"cancelled by {HOSTILE}", 1, 1)]
    return NOTICE._replace(subject=subject_of(news), body=await body_of(news, describe, "", False, 0))


@pytest.mark.safety
@pytest.mark.parametrize("scheme", ["smtp", "smtp+starttls", "smtps"])
async def test_text_stays_text_in_a_mail(tmp_path, scheme):
    notice = await hostile_notice()
    with mail_server(tmp_path, scheme) as mailbox:
        server = MailServer(SinkSettings(**mailbox.sink()))
        await server.connect()
        await server.send(notice)
        await server.close()
    (message,) = mailbox.messages
    assert {name.lower() for name in message if not name.startswith(("Content", "MIME"))} == {
        "from", "to", "date", "subject", "message-id", "auto-submitted",
    }  # fmt: skip
    assert message["Subject"] == notice.subject.replace("=?", "= ?") and message["Subject"].isprintable()
    assert message.get_content() == notice.body and message.get_content_type() == "text/plain"
    assert len(notice.body.splitlines()) == 5 and notice.body.replace("\n", "").isprintable()


@pytest.mark.safety
async def test_the_password_is_not_sent_to_a_server_without_starttls(tmp_path):
    with mail_server(tmp_path, "smtp") as mailbox, pytest.raises(Unavailable, match="STARTTLS"):
        await MailServer(SinkSettings(**mailbox.sink(url=f"smtp+starttls://u:p@127.0.0.1:{mailbox.port}"))).connect()


@pytest.mark.safety
@pytest.mark.parametrize("is_offered", [False, True])
async def test_a_plain_url_encrypts_if_the_server_offers_it(tmp_path, is_offered):
    with mail_server(tmp_path, "smtp") as mailbox:
        mailbox.stop()
        mailbox.offers_starttls = is_offered
        mailbox.start()
        server = MailServer(SinkSettings(**mailbox.sink()))
        await server.connect()
        await server.send(NOTICE)
        await server.close()
    assert (len(mailbox.messages), mailbox.encrypted_count) == (1, is_offered)


@pytest.mark.safety
@pytest.mark.parametrize(
    ("command", "reply", "error"),
    [
        ("RCPT", "550 5.1.1 User unknown", Refusal),
        ("RCPT", "550 5.1.10 RecipientNotFound", Refusal),
        ("RCPT", "550 5.2.1 The account is disabled", Refusal),
        ("RCPT", "554 5.7.1 Relay access denied", Rejected),
        ("RCPT", "550 5.1.0 Sender address rejected", Rejected),
        ("RCPT", "550 5.1.8 Sender address rejected: Domain not found", Rejected),
        ("RCPT", "550 relay not permitted", Rejected),
        ("DATA", "554 5.2.252 SendAsDenied", Rejected),
        ("DATA", "550 5.4.5 Daily user sending limit exceeded", Rejected),
        ("DATA", "550 5.1.1 Sender unknown", Rejected),
        ("MAIL", "530 5.7.0 Authentication required", Rejected),
        ("MAIL", "451 4.3.0 later", Unavailable),
        ("RCPT", "451 later", Postponed),
        ("RCPT", "421 closing", Unavailable),
    ],
)
async def test_only_a_missing_mailbox_is_a_reason_to_drop_a_message(tmp_path, command, reply, error):
    with mail_server(tmp_path, "smtp") as mailbox, pytest.raises(error, match=reply) as raised:
        mailbox.refusals = {command: reply}
        await MailServer(SinkSettings(**mailbox.sink())).send(NOTICE)
    assert type(raised.value) is error


@pytest.mark.slow
async def test_a_server_may_take_longer_to_confirm_a_message_than_to_answer_a_command(tmp_path, monkeypatch):
    with mail_server(tmp_path) as mailbox:
        monkeypatch.setattr(mail, "REPLY_TIMEOUT_S", 2.0)
        mailbox.silent_for = {NOTICE.address}
        server = MailServer(SinkSettings(**mailbox.sink()))
        await server.connect()
        async with anyio.create_task_group() as group:
            group.start_soon(server.send, NOTICE)
            await anyio.sleep(2.3)
            mailbox.silent_for = set()
        await server.close()
    assert len(mailbox.messages) == 1


async def test_messages_share_a_connection_until_the_server_closes_it(tmp_path, monkeypatch):
    monkeypatch.setattr(mail, "IDLE_S", 600)
    with mail_server(tmp_path) as mailbox:
        server = MailServer(SinkSettings(**mailbox.sink()))
        await server.connect()
        for _ in range(2):
            await server.send(NOTICE)
        assert len(mailbox.sessions) == 1
        mailbox.hang_up()
        await server.send(NOTICE)
        await server.close()
    assert (len(mailbox.messages), len(mailbox.sessions)) == (3, 2)


async def test_a_server_that_greets_forever_is_hung_up_on(monkeypatch):
    monkeypatch.setattr(mail, "MESSAGE_TIMEOUT_S", 1.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def greet():
            with listener.accept()[0] as connection, suppress(OSError):
                while not threading.Event().wait(0.01):
                    connection.sendall(b"220-wait\r\n")

        tarpit = threading.Thread(target=greet, daemon=True)
        tarpit.start()
        url = f"smtp://127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(Unavailable, match="timed out") as raised:
            await MailServer(SinkSettings(name="m", kind="user-notices", url=url, sender="f@x.test")).send(NOTICE)
        await anyio.to_thread.run_sync(tarpit.join, 60)
    assert not tarpit.is_alive() and not isinstance(raised.value, Unanswered)


@asynccontextmanager
async def slack_stand_in(directory, token="xoxb-good"):
    """Yield a transport, and the messages that it has posted. Only ana has an account, and busy is rate-limited."""
    posts = []

    async def answer(request):
        form, method = dict(await request.post()), request.match_info["method"]
        if request.headers["Authorization"] != "Bearer xoxb-good":
            return web.json_response({"ok": False, "error": "invalid_auth"})
        if method == "auth.test":
            return web.json_response({"ok": True, "user": "ffd"})
        if method == "chat.postMessage":
            posts.append(form)
            if form["text"].startswith("503"):
                return web.Response(status=503)
            if form["text"].startswith(("internal_error", "messages_tab_disabled")):
                return web.json_response({"ok": False, "error": form["text"].split()[0]})
            return web.json_response({"message": {"text": form["text"]}, "ok": True})
        if form["email"].startswith("busy"):
            return web.Response(status=429, headers={"Retry-After": "7"})
        found = {"user": {"profile": {"title": "t" * 9_000}, "id": "U7"}, "ok": True}
        return web.json_response(
            found if form["email"] == NOTICE.address else {"ok": False, "error": "users_not_found"}
        )

    application, tls = web.Application(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    application.router.add_post("/api/{method}", answer)
    tls.load_cert_chain(certificate := write_certificate(directory / "slack.pem"))
    runner = web.AppRunner(application)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
    url = f"https://{token}@127.0.0.1:{runner.addresses[0][1]}"
    slack = Slack(SinkSettings(name="s", kind="user-notices", url=url, tls_ca=str(certificate)))
    try:
        yield slack, posts
    finally:
        await slack.close()
        await runner.cleanup()


@pytest.mark.safety
async def test_slack_gets_a_direct_message_without_markup(tmp_path):
    async with slack_stand_in(tmp_path) as (slack, posts):
        await slack.connect()
        await slack.send(await hostile_notice())
        with pytest.raises(Refusal, match="users_not_found"):
            await slack.send(NOTICE._replace(address="bo@example.test"))
        with pytest.raises(RetryLater) as raised:
            await slack.send(NOTICE._replace(address="busy@example.test"))
    (post,) = posts
    assert (post["channel"], post["mrkdwn"], raised.value.delay_ms) == ("U7", "false", 7_000)
    assert "<" not in json.dumps(post) and "&lt;!channel&gt;" in post["text"]
    assert "parse" not in post, "`none` would disable the link, and `full` would enable mentions"


@pytest.mark.parametrize("answer", ["503", "internal_error"])
async def test_a_message_that_slack_may_have_posted_is_not_retried_at_once(tmp_path, answer):
    async with slack_stand_in(tmp_path) as (slack, _):
        await slack.connect()
        with pytest.raises(Unanswered, match=answer):
            await slack.send(NOTICE._replace(subject=answer))


async def test_a_wrong_slack_token_fails_the_sink(tmp_path):
    async with slack_stand_in(tmp_path, "xoxb-bad") as (slack, _):
        with pytest.raises(RetryLater, match="invalid_auth") as raised:
            await slack.connect()
    assert raised.value.delay_ms == LOGIN_PAUSE_MS


async def test_an_app_without_a_messages_tab_keeps_the_news_and_names_the_step(tmp_path):
    async with slack_stand_in(tmp_path) as (slack, _):
        await slack.connect()
        with pytest.raises(RetryLater, match="turn on the Messages tab"):
            await slack.send(NOTICE._replace(subject="messages_tab_disabled"))


async def test_any_digest_is_one_slack_message_with_every_run_and_the_end_of_each_log(tmp_path):
    async with slack_stand_in(tmp_path) as (slack, posts):
        await slack.connect()
        for seed in range(30):
            random = Random(seed)
            filler = random.choice(["x", "ü", "x<y"]) * random.choice([1, 20, 100, 700])

            async def describe(news, filler=filler):
                log = [f"| {news.subject}:{number} {filler}" for number in range(20)]
                return [f"python {filler}", f"cause: {filler}", *log, f"ffd logs {news.subject}"]

            news = [News(f"a.{run}", "lab", "failed", 1, run) for run in range(1, random.randint(2, 14))]
            body = await body_of(news, describe, "https://ffd.test", False, 0)
            await slack.send(NOTICE._replace(body=body))
            text = posts[-1]["text"]
            assert len(text) <= MAX_TEXT_CHARS and text.endswith("run `ffd notify`.\n")
            assert all(f"/runs/{each.workflow}\n" in text for each in news[:10])
            assert all(f"| {each.subject}:19 " in text and f"ffd logs {each.subject}\n" in text for each in news[:3])
            if filler == "x":
                assert text.endswith(body)


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"url": "smtp://u:hunter22@h"}, "a login needs smtp.starttls"),
        ({"url": "smtps://hunter22@h"}, "needs a user and a password"),
        ({"url": "smtps://u:hunter22%C3%BC@h"}, "must be ASCII"),
        ({"url": "http://hunter22@slack.com"}, "expected a URL that starts with"),
        ({"url": "https://slack.com"}, "needs a bot's token"),
        ({"url": "https://hunter22@hooks.slack.com/services/T"}, "unexpected path"),
        ({"sender": ""}, "sender: expected"),
        ({"sender": "a@b\nBcc: c@d"}, "sender: expected"),
        ({"domain": "@example.com"}, "domain: expected"),
        ({"addresses": {"ana": "a@b.test, c@d.test"}}, "addresses: expected one address"),
        ({"proxy": "http://p:1"}, "only to Slack"),
        ({"types": ("workflow.ended",)}, "types: does not apply"),
        ({"kind": "redis", "url": "redis://h"}, "sender: does not apply"),
    ],
)
def test_wrong_settings_are_explained_without_the_password(changes, problem):
    options = {"name": "m", "kind": "user-notices", "url": "smtp://h", "sender": "f@h"}
    with pytest.raises(ValueError, match=problem) as raised:
        SinkSettings(**options | changes)
    assert "hunter22" not in str(raised.value)


@pytest.mark.safety
@pytest.mark.parametrize(
    ("user", "email", "address"),
    [
        ("root", "other@x.test", "ops@x.test"),
        ("sso:ana", "ana.b@y.test", "ana.b@y.test"),
        ("ana", "", "ana@x.test"),
        ("sso:ana", "", ""),
        ("eve@y.test", "", ""),
        ("eve%y.test", "", ""),
        ("sso:eve", "a@y.test\n", ""),
        ("sso:eve", "a@y.test,b@y.test", ""),
    ],
)
def test_the_address_comes_from_the_operator_or_the_login(user, email, address):
    sink = SinkSettings(name="m", kind="user-notices", url_file="u", domain="x.test", addresses={"root": "ops@x.test"})
    assert sink.address_of(user, email) == address
