"""What there is to say of one workflow, task or item: pairs of a title and a text, in order; those without a text are
left out. `ffd describe` and the dashboard show the same. Whoever prints them sanitises.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from ffd.core.pages import ItemPage, TaskPage, WorkflowPage
from ffd.view import formatting, terminal

Facts = list[tuple[str, str]]


def of_workflow(page: WorkflowPage, now_ms: int) -> Facts:
    return _given(
        [
            ("Workflow", page.handle),
            ("State", formatting.state(page.state, page.verdict)),
            ("Project", page.project),
            ("Id", str(page.id)),
            ("Description", page.description),
            ("Priority", str(page.priority)),
            ("By", page.by),
            ("Round", str(page.round) if page.round > 1 else ""),
            ("Labels", ", ".join(f"{key}={value}" for key, value in page.labels.items())),
            ("Params", pairs(page.params)),
            ("Accepted", terminal.instant(page.accepted_at_ms)),
            ("Took", formatting.took(page.started_at_ms, page.ended_at_ms, now_ms)),
            ("Items", formatting.counts(page.counts)),
        ]
    )


def of_task(page: TaskPage, items: list[ItemPage], now_ms: int) -> Facts:
    return _given(
        [
            ("Task", f"{page.workflow}/{page.name}"),
            ("State", formatting.shown(page.state)),
            ("Reason", page.reason),
            ("Needs", ", ".join(page.needs)),
            ("Approved", formatting.approved(page)),
            ("Replicas", str(page.replicas)),
            ("Attempt", str(page.attempt) if page.attempt else ""),
            ("Nodes", ", ".join(page.nodes)),
            ("Took", formatting.took(page.started_at_ms, page.ended_at_ms, now_ms)),
            ("Progress", "" if page.fanout or not items else formatting.progress(items[0].progress)),
            ("Items", formatting.counts(page.counts) if page.fanout else ""),
            ("Outputs", pairs(page.outputs)),
            ("Result of", formatting.reused(page)),
            ("Warning", page.warning),
        ]
    )


def of_item(page: ItemPage, now_ms: int) -> Facts:
    return _given(
        [
            ("Item", f"{page.workflow}/{page.task}[{page.item}]"),
            ("State", formatting.shown(page.state)),
            ("Values", pairs(formatting.values_of(page))),
            ("Failures", f"{page.user_failures} of the program, {page.infra_failures} of the infrastructure"),
            ("Since", terminal.instant(page.since_at_ms) if page.since_at_ms else ""),
            ("Next try", terminal.instant(page.retry_at_ms) if page.state == "backoff" else ""),
            ("Nodes", ", ".join(page.nodes)),
            ("Took", formatting.ran(page, now_ms)),
            ("Progress", formatting.progress(page.progress)),
            ("Outputs", pairs(formatting.outputs(page))),
            ("Result of", formatting.reused(page)),
            ("Warning", page.warning),
        ]
    )


def pairs(of: Mapping[str, Any]) -> str:
    """`lr=0.001, name="a"`."""
    return ", ".join(f"{key}={value(given)}" for key, given in of.items())


def value(given: Any) -> str:
    """`0.001`, `"a"`, `[1,2]`."""
    return terminal.json_safe(msgspec.json.encode(given).decode())


def _given(facts: Facts) -> Facts:
    return [(title, text) for title, text in facts if text]
