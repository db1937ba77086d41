"""Apply random policies to a real daemon, between random commands. The rule: the result depends only on the file."""

import json
from contextlib import suppress
from random import Random

import pytest
from msgspec.structs import replace
from support import effort
from support.api.shared_daemon import shared_daemon
from support.policies import TENANTS, allowances, lifted, new_parents, random_quotas, random_tenants

from ffd.cli.capacity.tenants import read_changes
from ffd.cli.policy.export import export_policy
from ffd.cli.policy.file import InvalidPolicy, PolicyFile
from ffd.cli.policy.limits import with_missing
from ffd.cli.policy.live import read_live
from ffd.cli.policy.plan import make_plan
from ffd.cli.policy.requests import send_all
from ffd.errors import Refusal
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.safety, pytest.mark.slow]

WORKFLOWS = {
    "one.yaml": b"params: {n: 1, tag: a}\ntasks: {t: {run: 'true'}}\n",
    "two.yaml": b"params: {n: 2, tag: b}\ntasks: {t: {use: part.yaml}}\n",
    "part.yaml": b"tasks: {t: {run: 'true'}}\n",
}
ROLES = [(role, subject) for role in ("read", "write", "exec") for subject in ("user:kim", "group:sso:/lab")]
SCHEDULES = ("nightly", "eval")
CRONS = ("0 0 29 2 *", "1 1 29 2 *", "never")


def random_policy(rng):
    tenants = random_tenants(rng, move_chance=0.1)
    for tenant, entry in tenants.items():
        if rng.random() < 0.6:
            entry["roles"] = {}
            for role, subject in rng.sample(ROLES, rng.randrange(3)):
                entry["roles"].setdefault(role, []).append(subject)
        if tenant != "/" and rng.random() < 0.4:
            entry["schedules"] = {name: random_schedule(rng) for name in rng.sample(SCHEDULES, rng.randrange(3))}
    return tenants


def random_schedule(rng):
    options = {
        "tz": "Europe/Berlin",
        "overlap": "allow",
        "catch_up": "5m",
        "params": {"n": rng.randrange(3), "tag": rng.choice(("1e3", "no", "0o7"))},
        "priority": rng.choice((0, 900)),
        "no_cache": True,
    }
    chosen = {name: value for name, value in options.items() if rng.random() < 0.3}
    when = {"cron": rng.choice(CRONS)}
    if "catch_up" not in chosen and rng.random() < 0.3:
        when = {"on": "lm"}
    return {"file": rng.choice(("one.yaml", "two.yaml")), **when, **chosen}


async def random_command(rng, client):
    tenant = rng.choice(TENANTS[1:])
    role, subject = rng.choice(ROLES)
    name = rng.choice(SCHEDULES)
    quotas = read_changes(
        tuple(f"{key}={str(value).replace('True', 'true')}" for key, value in random_quotas(rng).items())
    )
    texts = {"n": str(rng.randrange(3))}
    submission = Submission(source=WORKFLOWS["one.yaml"], filename="one.yaml", project=tenant, params_text=texts)
    commands = (
        lambda: client.set_quota(tenant, quotas),
        lambda: client.set_quota(tenant, {"gpu-hours/month": {"nominal": 50, "extra": 0.7}}),
        lambda: client.set_tenant(tenant, weight=7, max_priority=100, max_run_ms=1_500),
        lambda: client.set_tenant(tenant, enabled=rng.random() < 0.5, user_fair_share=True),
        lambda: client.set_tenant(tenant, parent=rng.choice(TENANTS[: TENANTS.index(tenant)])),
        lambda: client.remove_tenant(tenant),
        lambda: client.grant_role(subject, role, rng.choice((tenant, "*"))),
        lambda: client.revoke_role(subject, role, tenant),
        lambda: client.set_schedule(name, Timetable(rng.choice(CRONS)), submission, force=True),
        lambda: client.pause_schedule(name, tenant),
        lambda: client.remove_schedule(name, tenant, force=True),
    )
    with suppress(Refusal):
        await rng.choice(commands)()


async def apply(client, policy):
    plan = await make_plan(client, policy, is_applier=True)
    assert bool(plan.changes) == bool(plan.requests)
    await send_all(client, plan.requests, lambda warning: None)


def limits_of(live):
    return allowances(with_missing(live.rows, TENANTS), live.declared)


async def apply_with_a_kill_after_each_request(client, policy):
    """Send only the first request of each plan, and check the state that is left each time."""
    first = plan = await make_plan(client, policy, is_applier=True)
    was_confirmed = any(change.needs_confirmation for change in first.changes)
    between = []
    while plan.requests:
        assert len(between) <= len(first.requests) + len(TENANTS)
        assert was_confirmed or not any(change.needs_confirmation for change in plan.changes)
        await plan.requests[0].send(client)
        plan = await make_plan(client, policy, is_applier=True)
        between.append(plan.live)
    assert not plan.changes

    old, new = first.live, plan.live
    exempt = new_parents(with_missing(old.rows, TENANTS), old.declared, with_missing(new.rows, TENANTS), new.declared)
    old_limits, new_limits = limits_of(old), limits_of(new)
    for live in between:
        assert {project for project, _ in lifted(old_limits, limits_of(live), new_limits)} <= exempt
        if pairs(live.roles) - pairs(old.roles):  # Nobody gets access before their limits.
            assert limits_of(live) == new_limits
    return old, new


def pairs(by_tenant):
    return {(tenant, entry) for tenant, entries in by_tenant.items() for entry in entries}


def check_what_is_left_alone(tenants, old, new):
    for tenant in old.configured:
        entry = tenants.get(tenant, {})
        if tenant not in tenants and tenant in old.declared:
            assert new.rows[tenant] == old.rows[tenant]
        if "enabled" not in entry and tenant in old.declared:
            assert new.rows[tenant].enabled == old.rows[tenant].enabled
        if "roles" not in entry:
            assert new.roles.get(tenant) == old.roles.get(tenant)
        if "schedules" not in entry:
            assert new.schedules.get(tenant) == old.schedules.get(tenant)
    for tenant, name in pairs(old.schedules) & pairs(new.schedules):
        assert new.schedules[tenant][name].paused == old.schedules[tenant][name].paused
    for key in old.usage.keys() & new.usage.keys():
        assert new.usage[key].extra == old.usage[key].extra


async def exported_file(client, directory):
    export = await export_policy(client, with_files=True)
    for path, content in export.files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_bytes(content)
    return export, PolicyFile(export.text.encode(), str(directory / "policy.yaml"))


@effort.each_seed(range(3), fresh=30)
async def test_the_result_depends_only_on_the_file(seed, tmp_path):
    rng = Random(seed)
    for name, content in WORKFLOWS.items():
        (tmp_path / name).write_bytes(content)
    for name in ("used", "rebuilt", "fresh"):
        (tmp_path / name).mkdir()

    async with shared_daemon(tmp_path / "used") as used:
        client = used.owner
        applied_count = 0
        while applied_count < 2:
            for _ in range(15):
                await random_command(rng, client)
            tenants = random_policy(rng)
            policy = PolicyFile(json.dumps({"tenants": tenants}).encode(), str(tmp_path / "policy.json"))
            try:
                await make_plan(client, policy, is_applier=True)
            except InvalidPolicy as error:
                assert all("every order" in fault.message for fault in error.faults)
                continue
            old, new = await apply_with_a_kill_after_each_request(client, policy)
            check_what_is_left_alone(tenants, old, new)
            applied_count += 1

            entries = [entry async for entry in client.audit()]
            await apply(client, policy)
            assert [entry async for entry in client.audit()] == entries

        export, exported = await exported_file(client, tmp_path / "export")
        assert "keep" not in export.text
        changes = (await make_plan(client, exported, is_applier=True)).changes
        assert len(changes) == len(export.notes)  # Only a project that accepts no runs differs, with a note.

    async with shared_daemon(tmp_path / "rebuilt") as rebuilt:
        await apply(rebuilt.owner, exported)
        assert (await export_policy(rebuilt.owner, with_files=True)).text == export.text
        assert (await export_policy(rebuilt.owner, with_files=True)).files == export.files

    async with shared_daemon(tmp_path / "fresh") as fresh:
        await apply(fresh.owner, policy)
        without_history = await read_live(fresh.owner)
        for tenant, entry in tenants.items():
            row = without_history.rows[tenant]
            assert row == replace(new.rows[tenant], enabled=entry.get("enabled", True))
            if "roles" in entry:
                assert without_history.roles.get(tenant) == new.roles.get(tenant)
            for name in entry.get("schedules", ()):
                own, other = without_history.schedules[tenant][name], new.schedules[tenant][name]
                assert (own.timetable, own.params, own.priority) == (other.timetable, other.params, other.priority)
