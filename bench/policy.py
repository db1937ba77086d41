"""Measure `ffd policy` with 1,000 tenants, as whole commands against a daemon with SQLite.

Twenty departments share a limited pool. Each team below them has a weight, two limits, a quota with a lending limit,
a budget, two roles and a schedule. The root forbids other projects, so each new team is blocked until it is complete.

The baseline sets the same things on another empty daemon with bare API calls, and neither checks nor orders them.
The target is a first `apply` in under a minute.
"""

import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import anyio
import yaml

from bench.daemon import daemon, document, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission

DEPARTMENTS_COUNT = 20
TARGET_S = 60
CRON = "0 0 29 2 *"
WORKFLOW = document("nightly", {"t": {"run": "true"}}, params={"team": "none"}, ttl="30d")


def tenants(count: int, gpus: int) -> dict[str, Any]:
    """Return `count` tenants below the root, in the syntax of a policy file. Each team gets `gpus`."""
    entries: dict[str, Any] = {"/": {"implicit_subprojects": False, "quota": {"gpus": count * gpus}}}
    for number in range(DEPARTMENTS_COUNT):
        entries[f"d{number}"] = {"weight": 2, "quota": {"gpus": count * gpus // DEPARTMENTS_COUNT}}
    for number in range(count - DEPARTMENTS_COUNT):
        entries[f"d{number % DEPARTMENTS_COUNT}/t{number}"] = {
            "weight": 2,
            "max_priority": 700,
            "max_run_time": "2d",
            "quota": {"gpus.nominal": gpus, "gpus.borrow": 8, "gpus.lend": 2, "gpu-hours/month": 20_000},
            "roles": {"write": [f"group:t{number}"], "admin": [f"user:lead{number}"]},
            "schedules": {"nightly": {"file": "nightly.json", "cron": CRON, "params": {"team": f"t{number}"}}},
        }
    return entries


async def set_with_bare_calls(client: Client, entries: dict[str, Any]) -> None:
    await client.set_tenant("/", implicit_subprojects=False)
    for tenant, entry in entries.items():
        quota = entry["quota"]
        if "roles" not in entry:
            await client.set_tenant(tenant, weight=entry.get("weight"))
            await client.set_quota(tenant, {"gpus": quota["gpus"]})
            continue
        gpus = {"nominal": quota["gpus.nominal"], "borrow_max": quota["gpus.borrow"], "lend_max": quota["gpus.lend"]}
        await client.set_quota(tenant, {"gpus": gpus, "gpu-hours/month": {"nominal": quota["gpu-hours/month"]}})
        await client.set_tenant(tenant, weight=2, max_priority=700, max_run_ms=2 * 86_400_000)
        for role, (subject,) in entry["roles"].items():
            await client.grant_role(subject, role, tenant)
        params = entry["schedules"]["nightly"]["params"]
        submission = Submission(source=WORKFLOW, filename="nightly.json", project=tenant, params=params)
        await client.set_schedule("nightly", Timetable(CRON), submission)


def timed(address: str, directory: str, *arguments: str) -> tuple[float, int]:
    """Run `ffd policy`, which must exit with 0. Return the seconds that it took, and the changes that it printed."""
    command = [sys.executable, "-m", "ffd.cli.main", "policy", *arguments, "--address", address]
    started_s = time.perf_counter()
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if result.returncode:
        raise RuntimeError(result.stderr[-4000:])
    return time.perf_counter() - started_s, len(result.stdout.splitlines())


async def measure(directory: str, count: int) -> list[tuple[str, str, str]]:
    async with daemon("--runtime", "virtual", inside=directory) as server, server.client() as client:
        started_s = time.perf_counter()
        await set_with_bare_calls(client, tenants(count, gpus=8))
        baseline_s = time.perf_counter() - started_s
        timed(server.address, directory, "diff", "policy.yaml")  # It fails unless the baseline did the same work.

    async with daemon("--runtime", "virtual", inside=directory) as server:
        first_s, changes_count = timed(server.address, directory, "apply", "policy.yaml")
        remark = f"{first_s / baseline_s:.1f} x baseline; {verdict(first_s, TARGET_S, less=True)}"
        rows = [
            ("baseline: bare API calls", f"{baseline_s:.1f} s", ""),
            ("apply to an empty daemon", f"{first_s:.1f} s", f"{changes_count} changes; {remark}"),
        ]
        for label, arguments in (
            ("diff without changes", ("diff", "policy.yaml")),
            ("apply that halves every GPU quota", ("apply", "halved.yaml")),
            ("apply that doubles them again", ("apply", "policy.yaml")),
            ("export", ("export", "export/policy.yaml")),
        ):
            seconds, changes_count = timed(server.address, directory, *arguments)
            rows.append((label, f"{seconds:.1f} s", f"{changes_count} changes" if changes_count else ""))
        return rows


def main(count: str = "1000") -> None:
    with scratch() as directory:
        Path(directory, "nightly.json").write_bytes(WORKFLOW)
        for name, gpus in (("policy.yaml", 8), ("halved.yaml", 4)):
            Path(directory, name).write_text(yaml.safe_dump({"tenants": tenants(int(count), gpus)}))
        show(anyio.run(measure, directory, int(count)))
