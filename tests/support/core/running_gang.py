"""Start a task and read its view."""

from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaStarted
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Cluster
from ffd.views.workflows import item_pages, task_pages

FIRST = AttemptId(1, "t", 0, 1)


def running() -> Cluster:
    cluster = Cluster(nodes())
    cluster.send(submit(from_yaml("tasks: {t: {run: a, retry: {max: 1, backoff: 1h}}, other: {run: a}}")))
    cluster.send(ReplicaStarted(FIRST, 0))
    return cluster


def shown(cluster: Cluster) -> str:
    warning = task_pages(cluster.state, 1)[0].warning
    assert warning == item_pages(cluster.state, 1, "t")[0].warning
    return warning
