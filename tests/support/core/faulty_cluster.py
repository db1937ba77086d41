"""A fake cluster on which separate runs meet broken hardware."""

from ffd.core import events as ev
from ffd.core.policy import Policy
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
USERS = ("ann", "bob", "cy")
GOOD = Behaviour(run_ms=100 * HOUR_MS)
BUG = Behaviour(run_ms=5_000, exit_code=1)


class FaultyCluster(Cluster):
    """A cluster on which a replica fails after five seconds if `is_broken_at` accepts its place."""

    def __init__(self, inventory=None, is_checked=True, **policy):
        self.is_broken_at = lambda place: False
        self.usual = {}  # each workflow's behavior on healthy hardware
        inventory = inventory or nodes(4, gpu_count=1)
        super().__init__(inventory, self._behave, policy=Policy(**policy), now_ms=HOUR_MS, is_checked=is_checked)

    def _behave(self, attempt, rank):
        return BUG if self.is_broken_at(self.launch_requests[attempt].places[rank]) else self.usual[attempt.workflow]

    def add(self, user, behavior=GOOD, *, size=1, timeout_ms=0, priority=500, project="", name="demo", **fields):
        """Submit a run of one task, by default to the user's own project, and return its ID."""
        workflow = self.state.next_workflow
        self.usual[workflow] = behavior
        document = spec(task("t", **{"resources": gpus(size), **fields}), timeout_ms=timeout_ms, name=name)
        self.send(submit(document, by=user, project=project or user, priority=priority))
        return workflow

    def add_many(self, count, users=USERS, behavior=GOOD, **fields):
        return [self.add(users[index % len(users)], behavior, **fields) for index in range(count)]

    def starts_ms(self, workflow):
        admitted = [(at_ms, event) for at_ms, event in self.event_log if isinstance(event, ev.ItemAdmitted)]
        return [at_ms for at_ms, event in admitted if event.attempt.workflow == workflow]

    def failed_count(self):
        return sum(event.state == "failed" for event in self.of(ev.WorkflowEnded))

    def rest_minutes(self):
        return [(event.rest.until_at_ms - event.rest.since_at_ms) / MINUTE_MS for event in self.of(ev.NodeRestStarted)]


def with_one_free_node(is_broken=True, owner="zed", **policy):
    """Return four nodes of one GPU, of which only n4 is free."""
    cluster = FaultyCluster(**policy)
    cluster.add_many(3, [owner])
    cluster.run(HOUR_MS)
    cluster.is_broken_at = lambda place: is_broken and place.node == "n4"
    return cluster
