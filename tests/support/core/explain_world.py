"""Play the scenarios in `tests/golden/explain`."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from ffd.cli.refs import parse
from ffd.cli.viewing.why import text
from ffd.compiler import compile_document
from ffd.compiler.source import parse_source
from ffd.core.commands import Cancel, Cordon, Drain, Retry, SetPriority, SetQuota, SetTenant, Suspend
from ffd.core.model import Node
from ffd.core.pages import Explain
from ffd.core.policy import Policy
from ffd.core.spec_rules.scalars import duration_ms
from ffd.core.state.apply import State
from ffd.errors import Refusal
from ffd.testing.builders import submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.why import explain

DIRECTORY = Path(__file__).parents[2] / "golden" / "explain"
SEPARATOR = "\nexpected:\n"
NAMES = sorted(path.stem for path in DIRECTORY.glob("*.yaml"))
HOUR_MS = 3_600_000


class World:
    """The simulated cluster and the queries that one golden file describes."""

    def __init__(self, head: str) -> None:
        parsed = parse_source(head.encode(), "golden.yaml")
        assert parsed.is_readable and not parsed.faults, parsed.faults
        scenario = parsed.mapping
        self.queries = scenario["ask"]
        self.pages: list[Explain] = []
        self.handles: dict[str, int] = {}
        behaviors = {name: _behavior(fields) for name, fields in scenario.get("run", {}).items()}
        policy = {
            key: duration_ms(value) if key.endswith("_ms") else value
            for key, value in scenario.get("policy", {}).items()
        }
        self.cluster = Cluster(
            _nodes(scenario["nodes"]),
            lambda attempt, rank: behaviors.get(attempt.task, Behaviour(run_ms=HOUR_MS, stop_ms=30_000)),
            policy=Policy(**policy),
        )
        for step in scenario["do"]:
            for action, value in step.items():
                ACTIONS[action](self, value)

    def submit(self, fields: dict[str, Any]) -> None:
        document = {key: value for key, value in fields.items() if key not in ("project", "priority")}
        compiled = compile_document(document, default_name="demo")
        assert compiled.spec is not None, compiled.faults
        options = {"priority": fields["priority"]} if "priority" in fields else {}
        (answer,) = self.cluster.send(submit(compiled.spec, project=fields.get("project", "default"), **options))
        self.handles[answer.handle] = answer.workflow  # type: ignore[union-attr]

    def quota(self, tenants: dict[str, dict[str, Any]]) -> None:
        for tenant, fields in tenants.items():
            borrow, lend = fields.get("borrow"), fields.get("lend")
            row = {
                "nominal": fields["gpus"] * 1_000,
                "borrow_max": None if borrow is None else borrow * 1_000,
                "lend_max": None if lend is None else lend * 1_000,
            }
            self.cluster.send(SetQuota(tenant=tenant.strip("/"), changes={"gpus": row}, by="root"))

    def send(self, kind: Callable[..., Any], handle: str, **fields: Any) -> None:
        self.cluster.send(kind(workflow=self.handles[handle], by="ann", **fields))

    def transcript(self) -> list[str]:
        lines: list[str] = []
        for query in self.queries:
            options = "".join(f" --what-if {text}" for text in query.get("what_if", ()))
            viewer = f"   # as a user who can see only {', '.join(query['sees'])}" if "sees" in query else ""
            lines += ["" if lines else None, f"$ ffd why {query['why']}{options}{viewer}", *self._answer(query)]  # type: ignore[list-item]
        return [line for line in lines if line is not None]

    def _answer(self, query: dict[str, Any]) -> list[str]:
        target = parse(query["why"])
        workflow = self.handles[target.workflow]
        state = self.cluster.state
        if workflow not in state.workflows:
            state = State.load(self.cluster.ledger.rows_of(workflow))
        projects = frozenset(query["sees"]) if "sees" in query else None
        try:
            page = explain(
                state,
                workflow,
                target.task,
                target.item,
                self.cluster.now_ms,
                projects,
                tuple(query.get("what_if", ())),
            )
        except Refusal as refusal:
            return [f"error: {refusal.message} ({refusal.hint})"]
        self.pages.append(page)
        return text(page).rstrip("\n").split("\n")


def _nodes(groups: list[dict[str, Any]]) -> tuple[Node, ...]:
    found: list[Node] = []
    for group in groups:
        for _ in range(group.get("count", 1)):
            gpus = group.get("gpus", 0)
            found.append(
                Node(
                    f"n{len(found) + 1}", gpu_type=group.get("model", "H100") if gpus else "", gpu_count=gpus,
                    cpu_millis=group.get("cpus", 64) * 1_000, memory_bytes=512 << 30,
                    labels={"rack": group["rack"]} if "rack" in group else {}, taints=tuple(group.get("taints", ())),
                )
            )  # fmt: skip
    return tuple(found)


def _behavior(fields: dict[str, Any]) -> Behaviour:
    durations = {name + "_ms": duration_ms(fields[name]) for name in ("run", "stop") if name in fields}
    return Behaviour(exit_code=fields.get("exit", 0), tail=fields.get("tail", ""), **{"run_ms": HOUR_MS, **durations})


ACTIONS: dict[str, Callable[[World, Any], Any]] = {
    "submit": World.submit,
    "quota": World.quota,
    "wait": lambda world, value: world.cluster.run(duration_ms(value)),
    "disable": lambda world, value: world.cluster.send(SetTenant(tenant=value, enabled=False, by="root")),
    "suspend": lambda world, value: world.send(Suspend, value),
    "cancel": lambda world, value: world.send(Cancel, value),
    "retry": lambda world, value: world.send(Retry, value),
    "priority": lambda world, value: [world.send(SetPriority, name, priority=level) for name, level in value.items()],
    "cordon": lambda world, value: world.cluster.send(Cordon(nodes=tuple(value), by="ann", why="disk")),
    "drain": lambda world, value: world.cluster.send(Drain(nodes=tuple(value), by="ann", why="disk")),
    "past_durations": lambda world, value: [
        world.cluster.state.duration_estimates.learn(*name.rsplit("/", 1), duration_ms(span))
        for name, span in value.items()
    ],
}  # fmt: skip
