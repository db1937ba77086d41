"""A simulated cluster for tests of how gangs recover while other work is pending."""

from ffd.core import events as ev
from ffd.core.commands import SetQuota
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported, ReplicaExited
from ffd.core.spec import Checkpoint, Gang, Retry
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.why import explain

SECOND, MINUTE, HOUR, FOREVER = 1_000, 60_000, 3_600_000, 1 << 40


class Busy(Cluster):
    """A cluster of 8-GPU nodes n0, n1, ..., in which each workflow has one task, `t`."""

    def __init__(self, count, rack_size=100, **policy):
        self.inventory = tuple(Node(f"n{k}", "H100", 8, labels={"rack": f"r{k // rack_size}"}) for k in range(count))
        self.by_workflow = {}
        super().__init__(self.inventory, self.behave, policy=Policy(**policy), now_ms=HOUR)

    def behave(self, attempt, rank):
        return self.by_workflow[attempt.workflow]

    def start(
        self, size=1, project="others", run_ms=FOREVER, *, gpu_count=8, priority=500, behavior=None, by="", **fields
    ):
        """Submit a gang, let a second pass, and return its workflow's ID."""
        workflow = self.state.next_workflow
        self.by_workflow[workflow] = behavior or Behaviour(run_ms=run_ms)
        fields = {"gang": Gang(size), "retry": Retry(max_count=100, jitter=0.0), **fields}
        document = spec(task("t", resources=gpus(gpu_count), **fields), name=f"job{workflow}")
        self.send(submit(document, project=project, priority=priority, by=by))
        self.run(SECOND)
        return workflow

    def train(self, size, project="llm", **fields):
        return self.start(size, project, **{"checkpoint": Checkpoint(), **fields})

    def fill(self, count, run_ms=FOREVER, **fields):
        return [self.start(run_ms=run_ms, **fields) for _ in range(count)]

    def quota(self, tenant, node_count, borrow_max=None):
        self.send(SetQuota(tenant=tenant, changes={"gpus": {"nominal": node_count * 8_000, "borrow_max": borrow_max}}))

    def item(self, workflow):
        return self.state.workflows[workflow].tasks["t"].items[0]

    def nodes_of(self, workflow):
        attempt = self.item(workflow).live
        return sorted({place.node for place in attempt.places}) if attempt else []

    def crash(self, workflow, rank=0, kind=""):
        attempt = AttemptId(workflow, "t", 0, self.item(workflow).number)
        self._end(attempt, rank, ReplicaExited(attempt, rank, 1, kind=kind))

    def break_node(self, node):
        self.lose(node)
        self.run(5 * SECOND)

    def repair(self):
        self.send(InventoryReported(self.inventory))
        self.run(SECOND)

    def running(self, workflows):
        return [each for each in workflows if each in self.state.workflows and self.item(each).state == "running"]

    def preempted(self):
        return [e.attempt.workflow for e in self.of(ev.AttemptStopping) if e.cause.kind == "preempted"]

    def why(self, workflow, **options):
        return explain(self.state, workflow, "t", 0, self.now_ms, **options)
