"""Golden tests for the workflow semantics, with at least one file for each rule.

The comment in each `rule_N_*` file states its part of the rule, and docs/concepts/dependencies.md has what users need:

    1 dependencies    4 outputs         7 manual retries    10 caching
    2 failures        5 gangs           8 suspension        11 approval
    3 fail fast       6 cancellation    9 expressions       12 artifacts

Each file contains a workflow (`document:`), the behavior of replicas and users (`scenario:`), and the resulting event
log (`expected:`). To regenerate the logs, run `FFD_GOLDEN=write pytest tests/golden/test_semantics.py`. Check every
changed line against the rules before you commit it.

    scenario:
      nodes: {count: 2, slots: 1}             # default: one node with 100 slots
      policy: {preempt: "off"}                # overrides for the scheduler's default policy
      replicas: {"a#1": {exit: 1, run: 2s}}   # task[item]#attempt:rank; default: starts after 100ms, runs 1s, exits 0
      rules: 1                                # an older version of the failure rules (`Spec.rules`)
      updated: {tasks: {...}}                 # the workflow file for `retry with`
      first: submit only=a                    # the action at time 0; default: submit
      then: [{2s: cancel}, {3s: retry}]       # later actions; see ACTIONS
"""

import difflib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ffd.compiler import compile_document
from ffd.compiler.source import parse_source
from ffd.core import events as ev
from ffd.core import reports
from ffd.core.commands import (
    Approve,
    Cancel,
    Cordon,
    Drain,
    Resume,
    Retry,
    SetPriority,
    SetQuota,
    SetTenant,
    Suspend,
    Uncordon,
)
from ffd.core.event_text import cause_text, event_text
from ffd.core.limits import Limits
from ffd.core.model import AttemptId
from ffd.core.policy import Policy
from ffd.core.spec import Spec
from ffd.core.spec_rules.scalars import duration_ms
from ffd.errors import FfdError
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

DIRECTORY = Path(__file__).parent / "semantics"
SEPARATOR = "\nexpected:\n"
NAMES = sorted(path.stem for path in DIRECTORY.glob("*.yaml"))
HIDDEN_EVENTS = (
    ev.SpecAdded,
    ev.KeyRemembered,
    ev.WorkflowForgotten,
    ev.NodesChanged,
    ev.NodesUpdated,
    ev.ResultKept,
    ev.CacheMissed,
    ev.FilesRead,
    ev.InputsRead,
)


@pytest.mark.parametrize("name", NAMES)
def test_event_log_matches_golden_file(name: str) -> None:
    path = DIRECTORY / f"{name}.yaml"
    head, _, expected = path.read_text().partition(SEPARATOR)
    actual = "\n".join(f"  {line}".rstrip() for line in Transcript(head).run()) + "\n"
    if os.environ.get("FFD_GOLDEN") == "write":
        path.write_text(head + SEPARATOR + actual)
        return
    changes = difflib.unified_diff(expected.splitlines(), actual.splitlines(), "expected", "actual", lineterm="", n=2)
    assert actual == expected, f"golden {name}:\n" + "\n".join(changes)


def test_every_rule_has_a_golden_file() -> None:
    rules = {name.split("_")[1] for name in NAMES if name.startswith("rule_")}
    assert rules == {str(number) for number in range(1, 13)}


class Transcript:
    """A run of the scenario in one golden file."""

    def __init__(self, head: str) -> None:
        parsed = parse_source(head.encode(), "golden.yaml")
        assert parsed.is_readable and not parsed.faults, parsed.faults
        compiled = compile_document(parsed.mapping["document"], default_name="demo")
        assert compiled.spec is not None, compiled.faults
        scenario = parsed.mapping.get("scenario", {})
        self.spec: Spec = compiled.spec
        if "rules" in scenario:
            self.spec = msgspec.structs.replace(compiled.spec, rules=scenario["rules"])
        self.updated = (
            compile_document(scenario["updated"], default_name="demo").spec if "updated" in scenario else None
        )
        self.params = scenario.get("params", {})
        self.spec_params = frozenset(param.name for param in compiled.spec.params)
        self.then = [(duration_ms(at), action) for step in scenario.get("then", ()) for at, action in step.items()]
        self.first = scenario.get("first", "submit")
        self.action_lines: list[tuple[int, str]] = []  # (position in the event log, line)
        self.nodes = scenario.get("nodes", {})
        self.cluster = Cluster(
            _nodes(self.nodes),
            {name: _behavior(fields) for name, fields in scenario.get("replicas", {}).items()},
            limits=Limits(**scenario.get("limits", {})),
            policy=Policy(**{name: _setting(name, value) for name, value in scenario.get("policy", {}).items()}),
        )

    def run(self) -> list[str]:
        self._act(self.first)
        for at_ms, action in self.then:
            self.cluster.at(at_ms, lambda action=action: self._act(action))
        self.cluster.run()
        return [*self._event_lines(), "", *self._final_states()]

    def _act(self, action: str) -> None:
        name, _, rest = action.partition(" ")
        position, effect_count = len(self.cluster.event_log), len(self.cluster.effects)
        answers = ACTIONS[name](self, rest) or []
        results = [f": {answer.code}, {answer.message}" for answer in answers if isinstance(answer, FfdError)]
        if name in ("started", "exited"):
            results += [f": {_effect_text(effect)}" for effect in self.cluster.effects[effect_count:]]
        if action != self.first or position > 1:
            self.action_lines.append((position, f"{self.cluster.now_ms / 1000:9.3f}  > {action}{''.join(results)}"))

    def submit(self, rest: str) -> Any:
        """Submit the workflow, e.g. `submit project=a/b priority=700 only=train cache=no x=5`.

        `only` selects a single task. Other keys, such as `x`, set parameters.
        """
        options = dict(word.split("=") for word in rest.split())
        fields: dict[str, Any] = {"project": options["project"]} if "project" in options else {}
        if "priority" in options:
            fields["priority"] = int(options["priority"])
        fields["no_cache"] = options.get("cache") == "no"
        only = options.get("only")
        tasks = tuple(task for task in self.spec.tasks if only is None or task.name == only)
        values = {name: int(value) for name, value in options.items() if name in self.spec_params}
        document = msgspec.structs.replace(self.spec, tasks=tasks)
        return self.cluster.send(submit(document, {**self.params, **values}, **fields))

    def retry(self, words: list[str]) -> Any:
        """Retry the workflow, e.g. `retry` or `retry with yes x=5`.

        `with` uses the updated workflow file, `yes` allows discarding results, and `x=5` sets a parameter.
        """
        values = {name: int(value) for name, _, value in (word.partition("=") for word in words) if value}
        updated = self.updated if "with" in words else None
        return self.send(Retry(workflow=1, by="ann", mended=updated, given=values, may_lose="yes" in words))

    def approve(self, words: list[str], reject: bool = False) -> Any:
        """Approve or reject a task, e.g. `approve publish by bob in leads ops` or `reject publish`."""
        by = words[2] if "by" in words else "ann"
        groups = tuple(words[words.index("in") + 1 :]) if "in" in words else ()
        return self.send(Approve(workflow=1, task=words[0], by=by, groups=groups, reject=reject))

    def send(self, command: Any) -> Any:
        return self.cluster.send(command)

    def report(self, kind: str, rest: str) -> Any:
        """Inject a replica report, e.g. `exited a#1 rank 0 code 3` or `started g#2 rank 1`."""
        words = rest.split()
        task, _, number = words[0].partition("#")
        task, _, item = task.rstrip("]").partition("[")
        fields = dict(zip(words[1::2], map(int, words[2::2]), strict=True))
        attempt = AttemptId(1, task, int(item or 0), int(number))
        if kind == "started":
            return self.cluster.send(reports.ReplicaStarted(attempt, fields["rank"]))
        if kind == "lost":
            return self.cluster.send(reports.ServiceLost(attempt, fields["rank"], "no response"))
        if kind == "restarted":
            return self.cluster.send(reports.ServiceRestarted(attempt, fields["rank"], 1, 0, "exit code 1"))
        return self.cluster.send(reports.ReplicaExited(attempt, fields["rank"], exit_code=fields["code"]))

    def _event_lines(self) -> list[str]:
        lines, actions = [], dict[int, list[str]]()
        for position, line in self.action_lines:
            actions.setdefault(position, []).append(line)
        several = len(self.cluster.final_states) > 1
        for position, (at_ms, event) in enumerate(self.cluster.event_log):
            lines += actions.pop(position, [])
            if not isinstance(event, HIDDEN_EVENTS):
                prefix = f"{ev.subject_of(event).workflow} " if several else ""
                lines.append(f"{at_ms / 1000:9.3f}  {prefix}{event_text(event)}{self._launch_values(event)}")
        return [*lines, *(line for rest in actions.values() for line in rest)]

    def _launch_values(self, event: ev.AnyEvent) -> str:
        """Format the evaluated expressions and the restored checkpoint of a launch request."""
        if not isinstance(event, ev.AttemptLaunching) or event.attempt not in self.cluster.launch_requests:
            return ""
        request = self.cluster.launch_requests[event.attempt]
        values = [
            f"{name}={value}" for name, value in request.env.items() if not name.startswith("FFD_") or "EXPR" in name
        ]
        values += [f"argv={' '.join(request.argv)}"] if request.argv else []
        values += [f"restored={request.restored}"] if request.restored else []
        return f" with {', '.join(values)}" if values else ""

    def _final_states(self) -> list[str]:
        lines = []
        ends = {event.workflow: event for event in self.cluster.of(ev.WorkflowEnded)}
        for workflow, tasks in self.cluster.final_states.items():
            end = ends.get(workflow)
            state = tasks.get("") or self.cluster.states(workflow)[""]
            cause = cause_text(end.cause) if end and state == end.state else ""
            lines.append(f"workflow {workflow} {state}" + (f", {cause}" if cause else ""))
            states = self.cluster.states(workflow)
            lines += [f"  {name} {states[name]}" for name in tasks if name]
        return lines


ACTIONS: dict[str, Callable[[Transcript, str], Any]] = {
    "submit": Transcript.submit,
    "quota": lambda t, rest: t.send(_quota(rest)),
    "tenant": lambda t, rest: t.send(SetTenant(tenant=rest.split()[0], weight_millis=int(rest.split()[1]) * 1_000)),
    "cancel": lambda t, rest: t.send(Cancel(workflow=1, now=rest == "--now", by="ann")),
    "suspend": lambda t, rest: t.send(Suspend(workflow=1, by="ann")),
    "resume": lambda t, rest: t.send(Resume(workflow=1, by="ann")),
    "approve": lambda t, rest: t.approve(rest.split()),
    "reject": lambda t, rest: t.approve(rest.split(), reject=True),
    "retry": lambda t, rest: t.retry(rest.split()),
    "priority": lambda t, rest: t.send(SetPriority(workflow=int(rest.split()[0]), priority=int(rest.split()[1]))),
    "restart": lambda t, rest: t.cluster.restart(),
    "lose": lambda t, rest: t.cluster.lose(rest),
    "cordon": lambda t, rest: t.send(Cordon(**_node_arguments(rest))),
    "uncordon": lambda t, rest: t.send(Uncordon(**_node_arguments(rest))),
    "drain": lambda t, rest: t.send(Drain(**_node_arguments(rest))),
    "nodes": lambda t, rest: t.send(reports.InventoryReported(_nodes({**t.nodes, "count": int(rest)}))),
    "started": lambda t, rest: t.report("started", rest),
    "exited": lambda t, rest: t.report("exited", rest),
    "lost": lambda t, rest: t.report("lost", rest),
    "restarted": lambda t, rest: t.report("restarted", rest),
}


def _quota(rest: str) -> SetQuota:
    """Parse a GPU quota such as `research gpus=8 borrow=2`."""
    tenant, *words = rest.split()
    options = {name: int(value) * 1_000 for name, value in (word.split("=") for word in words)}
    return SetQuota(tenant=tenant, changes={"gpus": {"nominal": options["gpus"], "borrow_max": options.get("borrow")}})


def _setting(name: str, value: Any) -> Any:
    return duration_ms(value) if name.endswith("_ms") else value


def _node_arguments(rest: str) -> dict[str, Any]:
    """Parse the arguments of a node command, e.g. `n1 n2 rack=r1 grace=2s why=disk`."""
    words = rest.split()
    options = dict(word.split("=") for word in words if "=" in word)
    fields: dict[str, Any] = {"by": "ann", "nodes": tuple(word for word in words if "=" not in word)}
    if "grace" in options:
        fields["grace_ms"] = duration_ms(options.pop("grace"))
    if "why" in options:
        fields["why"] = options.pop("why")
    return {**fields, "labels": options}


def _nodes(fields: dict[str, Any]) -> Any:
    values = {name: fields[name] for name in ("gpu_type", "gpu_count", "cpu_millis") if name in fields}
    return nodes(fields.get("count", 1), slot_count=fields.get("slots", 100), **values)


def _behavior(fields: dict[str, Any]) -> Behaviour:
    times = {"start": "start_ms", "run": "run_ms", "stop": "stop_ms"}
    plain = {"exit": "exit_code", "fault": "output_fault"}
    values: dict[str, Any] = {}
    for name, value in fields.items():
        if name in times:
            values[times[name]] = None if value is None else duration_ms(value)
        else:
            values[plain.get(name, name)] = value
    return Behaviour(**values)


def _effect_text(effect: Any) -> str:
    return f"{type(effect).__name__} {effect.attempt.label()}"
