"""Tests for the audit log: its entries, their commit, refusals and searches."""

import itertools
import os
import random
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any, get_args

import anyio
import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from support.api.scripted import MemoryRecords
from support.api.shared_daemon import WAITS, Shared, ended, shared_daemon

from ffd.api.auth import audit
from ffd.api.auth.permissions import covers
from ffd.cli.main import main
from ffd.client.client import Client
from ffd.core.commands import AnyCommand
from ffd.errors import Refusal
from ffd.plugins.auth.tokens import new_token
from ffd.protocol.role_shapes import AuditEntry
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.safety]


@pytest.fixture
async def shared(tmp_path: Path) -> AsyncIterator[Shared]:
    async with shared_daemon(tmp_path) as daemon:
        yield daemon


async def log(client: Client, **filters: Any) -> list[AuditEntry]:
    """Return the entries, oldest first."""
    return [entry async for entry in client.audit(**filters)][::-1]


def entry_at(at_ms: int, serial: int, user: str, project: str) -> AuditEntry:
    entry = audit.new_entry(user, "", "submit", project)
    return replace(entry, id=f"{at_ms * 1_000_000:016x}{serial:04x}", at_ms=at_ms)


def test_every_command_has_an_audit_description() -> None:
    assert set(audit.AUDITED_FIELDS) == set(get_args(AnyCommand))


async def test_entries_say_who_changed_what_in_the_commit_of_the_change(shared: Shared) -> None:
    ana, admin = shared.users["ana"], shared.users["old-admin"]
    for _ in range(2):
        await ana.submit(WAITS, project="research/llm", params={"key": "v"}, key="once")
    await ana.submit(WAITS, project="research/llm", dry_run=True)
    await ana.set_priority("llm.1", 7)
    await ana.grant_role("user:bo", "read", "research")
    await admin.set_quota("research", {"gpus": 64, "pods": None})
    await admin.set_tenant("hr", weight=2.5)
    await admin.cordon(["n0"])
    entries, quotas = await log(admin), "gpus.nominal=64 gpus.borrow_max=0 gpus.lend_max=none pods=none"
    assert [(e.user, e.action, e.project, e.target, e.detail) for e in entries] == [
        ("ana", "submit", "research/llm", "llm.1", "params=key"),
        ("ana", "set_priority", "research/llm", "llm.1", "priority=7"),
        ("ana", "grant_role", "research", "user:bo", "role=read"),
        ("old-admin", "set_quota", "research", "research", quotas),
        ("old-admin", "set_tenant", "hr", "hr", "weight=2.5"),
        ("old-admin", "cordon", "", "n0", ""),
    ]
    assert {(entry.source, entry.outcome) for entry in entries} == {(f"unix:uid={os.getuid()}", "ok")}
    assert await log(ana) == entries[:4], "a project's admin sees only that project"
    assert await log(admin, user="ana", project="research/llm", limit=1) == entries[1:2]
    for entry in entries:
        (batch,) = [batch for batch in shared.store.commits if f"~{audit.BY_TIME}{entry.id}" in batch.rows.meta]
        assert batch.events or "~role/user:bo" in batch.rows.meta


async def test_entries_never_hold_a_secret(shared: Shared) -> None:
    owner, secret, (token, _) = shared.owner, "hunter2-secret", new_token()
    source = WAITS + f"\ndescription: {secret}".encode()
    await owner.submit(source, params={"key": secret}, labels={secret: secret}, key=secret)
    await owner.approve("llm.1", "t", reject=True, reason=secret)
    await ended(shared.daemon, 1)
    await owner.retry("llm.1", document=Submission(source=source, params={"key": f"{secret}2"}))
    await owner.drain(["n0"], why=secret)
    async with await Client.connect(shared.address, token=secret) as stranger:
        for call in (
            stranger.list(),
            owner.cancel(secret),
            owner.approve("llm.1", secret),
            owner.set_tenant(f"{secret} "),
            shared.users["ana"].submit(WAITS, project=token),
        ):
            with pytest.raises(Refusal):
                await call
    assert len(await log(owner)) == 9
    stored = repr(await shared.daemon.engine.records().scan("audit/"))
    assert secret not in stored and token not in stored


async def test_refusals_are_recorded_and_counted(shared: Shared) -> None:
    ana = shared.users["ana"]
    await shared.owner.submit(WAITS, project="robotics")
    async with await Client.connect(shared.address, token="wrong") as stranger:
        for call in (
            ana.cancel("llm.1"),
            ana.cancel("llm.1"),
            stranger.list(),
            ana.cordon(["n0"]),
            ana.approve("llm.1", "t"),
        ):
            with pytest.raises(Refusal):
                await call
    assert [(e.user, e.action, e.project, e.target, e.outcome, e.count) for e in (await log(shared.owner))[1:]] == [
        ("ana", "cancel", "robotics", "llm.1", "forbidden", 2),
        ("", "authenticate", "", "", "unauthenticated", 1),
        ("ana", "cordon", "", "", "forbidden", 1),
        ("ana", "approve", "robotics", "llm.1", "forbidden", 1),
    ]


async def test_search_returns_exactly_the_matching_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "SCAN_COUNT", 5)
    monkeypatch.setattr(audit, "MAX_SCANS", 3)
    rng, records = random.Random(1), MemoryRecords()
    projects, users = ("a", "a/b", "a/b/c/d", "a/b/c/e", "ab", "a-b", "z"), ("u", "u/x", "é\0")
    entries = [entry_at(rng.randrange(1, 40), n, rng.choice(users), rng.choice(("", *projects))) for n in range(80)]
    await records.write({key: value for entry in entries for key, value in audit.records_of(entry).items()})
    for _ in range(100):
        chosen, user = rng.sample(projects, rng.randrange(3)), rng.choice(("", *users))
        since, until, limit = rng.randrange(20), rng.choice((0, rng.randrange(1, 45), 1 << 62)), rng.randrange(1, 9)
        filters = {"projects": chosen, "user": user, "since_at_ms": since, "until_at_ms": until, "limit": limit}
        pages = [await audit.search(records, **filters)]
        while pages[-1].next:
            pages.append(await audit.search(records, before=pages[-1].next, **filters))
        assert list(itertools.chain(*(page.entries for page in pages))) == [
            entry
            for entry in sorted(entries, key=lambda entry: entry.id, reverse=True)
            if user in ("", entry.user) and since <= entry.at_ms < (until or 99)
            if not chosen or any(covers(project, entry.project) for project in chosen)
        ]


async def test_commands_print_user_text_as_text(shared: Shared) -> None:
    async def ffd(*words: str, token: str = "") -> Any:
        arguments, env = [*words, "--address", shared.address], {"FFD_TOKEN": token, "FFD_PROJECT": "*"}
        return await anyio.to_thread.run_sync(lambda: CliRunner().invoke(main, arguments, env=env))

    with suppress(Refusal):
        await shared.owner.cordon(["n\x1b[2J\nforged line"])
    await shared.daemon.engine.records().write(audit.records_of(audit.new_entry("u\x1b[2J", "", "x", "", "a\nb\ud800")))
    table = (await ffd("audit")).stdout
    assert "\x1b" not in table and len(table.splitlines()) == 3
    assert "use --limit" in (await ffd("audit", "--limit", "1")).stderr
    assert len((await ffd("audit", "--limit", "0", "-o", "jsonl")).stdout.splitlines()) == 2
    assert (await ffd("role", "grant", "user:bo", "admin")).exit_code == 2, "a default project is not enough"
    no = await ffd("can", "submit", "robotics", token="token-ana")
    assert (no.exit_code, no.stdout[:4]) == (4, "no: ")
    assert "admin in research, from the tokens file" in (await ffd("whoami", token="token-ana")).stdout
