"""Run a small `cluster_day` benchmark, and test that its checks notice a lost or doubled record."""

from dataclasses import replace

import anyio
import pytest

from bench import cluster_day
from bench.full_cluster import checks

pytestmark = [pytest.mark.postgres, pytest.mark.safety]


@pytest.mark.full
def test_nothing_is_lost_or_doubled_across_a_kill() -> None:
    evidence, _, problems = anyio.run(cluster_day.run, 300)
    assert not any(problems.values()), problems
    assert len(evidence.accepted) == 100 and evidence.programs.processes_count > 40 and evidence.reread
    for fault in (lambda rows: rows[1:], lambda rows: [rows[0], *rows]):
        for name, check, is_relevant in (
            ("listed", checks.workflows, lambda page: page.labels),
            ("listed", checks.outputs, lambda page: page.archived),
            ("audit", checks.audit_entries, lambda entry: entry.action == "submit" and entry.user != "admin"),
            ("exported", checks.attempts, lambda event: event.type == "attempt.ended"),
            ("exported", checks.exported_events, bool),
            ("exported", checks.archive, lambda event: event.attempt.workflow in evidence.reread),
        ):
            rows = sorted(getattr(evidence, name), key=lambda row: not is_relevant(row))
            assert list(check(replace(evidence, **{name: fault(rows)}))), check.__name__
