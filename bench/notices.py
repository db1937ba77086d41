"""Measure the daemon's CPU time for `cluster_day 40` with and without mail to 500 users, who own its runs.

    ./dev bench notices      three rounds
    ./dev bench notices 5    five

In each round, the day runs with and without a sink for notices, in alternating order. Every user asks with `--mine`.
The runs are short, so only failures and doubts are mailed. The server is aiosmtpd, with STARTTLS and a login.
"""

import json
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median
from unittest.mock import patch

import anyio

from bench.cluster_day import WORKFLOWS_COUNT, Day, day_site
from bench.daemon import scratch
from bench.full_cluster.deployment import CALL_TIMEOUT_MS
from bench.full_cluster.workload import PROJECTS, submissions
from bench.table import show
from ffd.client.client import Client
from ffd.plugins.auth.tokens import add_token
from ffd.protocol.shapes import Submission

DIVISOR, USERS_COUNT = 40, 500


class SharedDay(Day):
    """A day on which the users take turns to submit."""

    clients: list[Client]

    def _submitter_of(self, submission: Submission) -> Client:
        return self.clients[int(submission.labels["run"]) % USERS_COUNT]


async def measure(has_sink: bool) -> tuple[float, int]:
    """Run the day, and return the daemon's CPU seconds and the number of messages."""
    from support.servers.smtp import mail_server  # `deployment` has put it on the path

    async with AsyncExitStack() as stack:
        mailbox = stack.enter_context(mail_server(Path(stack.enter_context(scratch()))))
        lines = ["[[export.sinks]]", *(f"{name} = {json.dumps(value)}" for name, value in mailbox.sink().items())]
        deployment = day_site(DIVISOR, "\n".join(lines) if has_sink else "")
        site, evidence, nodes_count, _ = await stack.enter_async_context(deployment)
        day, tokens_file = SharedDay(site, evidence, nodes_count), site.config.with_name("tokens.toml")
        day.clients = []
        for token in [add_token(tokens_file, f"user{number}", PROJECTS, admin=False) for number in range(USERS_COUNT)]:
            client = await Client.connect(site.address, token=token, timeout_ms=CALL_TIMEOUT_MS)
            client.set_reconnect_timeout(CALL_TIMEOUT_MS)
            day.clients.append(await stack.enter_async_context(client))
            await (client.notify(mine=True) if has_sink else client.whoami())
        await day.run(submissions(WORKFLOWS_COUNT // DIVISOR))
        return day.cpu_s, len(mailbox.messages)


def main(rounds: str = "3") -> None:
    rows, pairs = [], []
    with patch("ffd.sdk.task_api.link.notice"):  # Every process would report the restart.
        for number in range(1, int(rounds) + 1):
            results = {has_sink: anyio.run(measure, has_sink) for has_sink in (number % 2 == 0, number % 2 == 1)}
            (without_s, _), (with_s, messages_count) = results[False], results[True]
            pairs.append((with_s, without_s))
            rows.append((f"round {number}", f"{with_s:.2f} s", f"{without_s:.2f} s without; {messages_count} messages"))
    least_with_s, least_without_s = map(min, zip(*pairs, strict=True))  # Other work on the machine only adds time.
    rows.append(("added CPU time", f"{least_with_s / least_without_s - 1:+.1%}", "from the fastest run of each kind"))
    rows.append(("", f"{median(a / b for a, b in pairs) - 1:+.1%}", "the median of the rounds"))
    show(rows)
