"""What the status of a pod means: it waits, runs, or has ended, and why, in words for people.

Pure; the tables say what each reason of Kubernetes is to ffd (`retry.causes`). Called by `runtime`. Never here: how
long a fault may last, what is done about it.
"""

from __future__ import annotations

import re
from typing import Literal

import msgspec

from ffd.plugins.runtime.kubernetes.objects import ContainerState, Pod, Terminated, instant_ms

CONTAINER = "task"
BARRED = "ffd/barred"  # annotation of a pod that stands for a replica which must never start; its value is in BARS
KILLED = 128  # exit codes above it say by which signal
SIGNALS_COUNT = 64
CLEANUP_MS = 30_000  # from the end of a deleted pod's program to the kubelet's own delete, on a slow node

Stage = Literal["waiting", "running", "ended"]
Reading = tuple[str, str]  # kind of cause, and what to say


class PodOutcome(msgspec.Struct, frozen=True):
    """`kind` and `message` as in reports: why it ended, or what keeps it waiting (`is_final`: for good). `has_run`: its
    program did; `has_failed`: it could not be started. `output`: what it wrote to $FFD_OUTPUT; of one that failed and
    wrote nothing there, the last lines of its log."""

    stage: Stage
    has_run: bool = False
    has_failed: bool = False
    exit_code: int = -1
    signal: int = 0
    kind: str = ""
    message: str = ""
    is_final: bool = False
    output: str = ""
    started_at_ms: int = 0
    ended_at_ms: int = 0


BARS: dict[str, Reading] = {
    "stopped": ("", "it was stopped before it started"),
    "lost": ("node-lost", "it left no trace in the cluster"),
}
# Conditions DisruptionTarget and TerminationTarget: somebody took the pod away.
DISRUPTIONS: dict[str, Reading] = {
    "PreemptionByScheduler": ("preempted", "Kubernetes gave its room to a pod of higher priority"),
    "DeletionByTaintManager": ("node-lost", "its node does not answer, or was closed to it by a taint"),
    "DeletionByPodGC": ("node-lost", "its node is gone"),
    "EvictionByEvictionAPI": ("evicted", "it was evicted, as when a node is drained"),
    "TerminationByKubelet": ("evicted", "its node needed what it used, or shut down"),
    "WorkloadEvictedDueToPreempted": ("preempted", "Kueue gave its quota to other work"),
    "WorkloadEvictedDueToNodeFailures": ("node-lost", "Kueue took its quota back, because a node failed"),
    "WorkloadEvictedDueToPodsReadyTimeout": ("evicted", "not all of its gang ran within the time that Kueue gives"),
    "WorkloadEvictedDueToAdmissionCheck": ("evicted", "an admission check of Kueue took its quota back"),
    "WorkloadEvictedDueToClusterQueueStopped": ("evicted", "its Kueue queue was stopped"),
    "WorkloadEvictedDueToLocalQueueStopped": ("evicted", "its Kueue queue was stopped"),
    "WorkloadDeleted": ("evicted", "somebody deleted its Workload of Kueue"),
}
# `status.reason` of a pod that failed as a whole; any other is a node that did not let it in.
POD_REASONS: dict[str, Reading] = {
    "Evicted": ("evicted", "its node needed what it used"),
    "DeadlineExceeded": ("timeout", "it ran longer than its pod may"),
    "NodeLost": ("node-lost", "its node does not answer"),
    "NodeShutdown": ("node-lost", "its node shut down"),
    "Terminated": ("node-lost", "its node shut down"),
    "Shutdown": ("node-lost", "its node shut down"),
}
NEVER_STARTED = frozenset({"StartError", "ContainerCannotRun"})
UNKNOWN, WAS_RUNNING = "ContainerStatusUnknown", "used to be Running"
# Why a container waits, where that is a fault: kind, words, and whether it can pass.
WAITING_REASONS: dict[str, tuple[str, str, bool]] = {
    "ErrImagePull": ("image-pull", "its image cannot be pulled", False),
    "ImagePullBackOff": ("image-pull", "its image cannot be pulled", False),
    "RegistryUnavailable": ("image-pull", "its image registry does not answer", False),
    "ImageInspectError": ("image-pull", "its image is damaged", False),
    "InvalidImageName": ("error", "its image has no valid name", True),
    "ErrImageNeverPull": ("image-pull", "its image is not on the node, and may not be pulled", True),
    "CreateContainerConfigError": ("error", "its container cannot be made", False),
    "CreateContainerError": ("launch", "its container cannot be made", False),
    "RunContainerError": ("launch", "its container cannot be started", False),
}
# These do not pass with another try, and no node is to blame: the document names what is not there.
NO_IMAGE = re.compile(r": not found\b|manifest unknown|does not exist")
NO_CLAIM = re.compile(r"persistentvolumeclaim .* not found")

# What the scheduler says that the node of a pod lacks, in its words and in ours. It also counts all other nodes, which
# the pod may not go to: those parts are left out.
SCHEDULER_SAYS = (
    (re.compile(r"Insufficient (\S+)"), r"too little \1 is free on it"),
    (re.compile(r"node\(s\) were unschedulable"), "it is closed to new pods"),
    (re.compile(r"node\(s\) had untolerated taint.*"), "it has a taint that the task does not tolerate"),
    (re.compile(r"Too many pods"), "it has as many pods as it may"),
    (re.compile(r"(persistentvolumeclaim .*) not found.*"), r"there is no \1"),
)
# What containerd, runc and Kueue say beside the fault itself.
WRAPPERS = re.compile(
    r"(rpc error: code = \w+ desc = |failed to create containerd task: .*(?=exec: )"
    r"|Preempted to accommodate a workload .* due to |; preemptor path: .*)"
)
OTHER_NODES = re.compile(r"NodeAffinity|node affinity", re.IGNORECASE)


def classify_pod(pod: Pod, is_asked: bool) -> PodOutcome:
    """`is_asked`: ffd itself had it deleted."""
    if BARRED in pod.metadata.annotations:
        kind, said = BARS[pod.metadata.annotations[BARRED]]
        return PodOutcome("ended", kind=kind, message=said)
    state = _state(pod)
    ended, phase = state.terminated, pod.status.phase
    if ended is not None and (phase in ("Succeeded", "Failed") or pod.metadata.deletion_timestamp):
        return _ended(pod, ended, is_asked)
    if phase == "Failed":
        kind, said = _disruption(pod) or POD_REASONS.get(pod.status.reason) or ("launch", "its node did not let it in")
        message = _joined(said, pod.status.reason, pod.status.message)
        return PodOutcome("ended", has_failed=kind == "launch", kind=kind, message=message)
    if phase == "Succeeded":
        return PodOutcome("ended", has_run=True, exit_code=0)
    if state.running is not None:
        return PodOutcome("running", has_run=True, started_at_ms=instant_ms(state.running.started_at))
    if pod.metadata.deletion_timestamp and (not pod.spec.node_name or pod.metadata.deletion_grace_period_seconds == 0):
        return _unstarted(is_asked, _disruption(pod))
    return _waiting(pod, state)


def gone(last: PodOutcome, is_asked: bool) -> PodOutcome:
    """Of a pod that vanished before its end was seen: somebody forced it out of the API server."""
    if last.stage == "ended":
        return last
    if not last.has_run:
        return _unstarted(is_asked)
    said = "its pod was removed by force, so nobody saw how it ended"
    return PodOutcome("ended", has_run=True, kind="evicted", message=said)


def _unstarted(is_asked: bool, disruption: Reading | None = None) -> PodOutcome:
    if is_asked:
        return PodOutcome("ended", message=BARS["stopped"][1])
    if disruption is not None:
        return PodOutcome("ended", kind=disruption[0], message=disruption[1])
    return PodOutcome("ended", kind="evicted", message="somebody deleted its pod before it started")


def _state(pod: Pod) -> ContainerState:
    return next((one.state for one in pod.status.container_statuses if one.name == CONTAINER), ContainerState())


def _ended(pod: Pod, ended: Terminated, is_asked: bool) -> PodOutcome:
    at_ms = instant_ms(ended.finished_at)
    if ended.reason in NEVER_STARTED:
        message = f"its command cannot be started: {_plain(ended.message)}"
        return PodOutcome("ended", has_failed=True, kind="error", message=message, ended_at_ms=at_ms)
    if ended.reason == UNKNOWN and not ended.started_at:
        return _unseen(pod, ended, is_asked)
    code, signal = ended.exit_code, ended.signal
    if KILLED < code <= KILLED + SIGNALS_COUNT:
        code, signal = -1, code - KILLED
    has_succeeded = code == 0 and (is_asked or not _was_interrupted(pod, at_ms))
    kind, message = ("", "") if has_succeeded else _cause(pod, ended, is_asked)
    return PodOutcome(
        "ended",
        has_run=True,
        exit_code=-1 if signal else code,
        signal=signal,
        kind=kind,
        message=message,
        output=ended.message,
        started_at_ms=instant_ms(ended.started_at),
        ended_at_ms=at_ms,
    )


def _was_interrupted(pod: Pod, ended_at_ms: int) -> bool:
    """A program that saves and exits with 0 on SIGTERM has not done its work. One whose pod was deleted later has.

    Only a pod that still runs is given a grace period. But just after its end the kubelet deletes it again, without
    one, and that may be all that a daemon which was down gets to see. In doubt the task is retried."""
    about = pod.metadata
    if pod.status.phase == "Failed" and (_disruption(pod) or pod.status.reason in POD_REASONS):
        return True
    deleted_at_ms = instant_ms(about.deletion_timestamp)
    return about.deletion_grace_period_seconds > 0 or 0 < deleted_at_ms <= ended_at_ms + CLEANUP_MS


def _unseen(pod: Pod, ended: Terminated, is_asked: bool) -> PodOutcome:
    """Its node knows of no container. The exit code is made up."""
    if WAS_RUNNING in ended.message:
        return PodOutcome(
            "ended", has_run=True, kind="node-lost", message="its node lost track of it, as after a restart"
        )
    return _unstarted(is_asked, _disruption(pod))


def _cause(pod: Pod, ended: Terminated, is_asked: bool) -> Reading:
    """Why a program ended badly, where there is more to say than its exit code."""
    if ended.reason == "OOMKilled":
        return "oom", "it used more memory than it asked for"
    disruption = _disruption(pod) or POD_REASONS.get(pod.status.reason)
    if disruption is not None:
        return disruption[0], _joined(disruption[1], "", pod.status.message)
    if pod.metadata.deletion_timestamp and not is_asked:
        return "evicted", "somebody deleted its pod"
    return "", ""


def _disruption(pod: Pod) -> Reading | None:
    for condition in pod.status.conditions:
        if condition.type in ("DisruptionTarget", "TerminationTarget") and condition.status == "True":
            kind, said = DISRUPTIONS.get(condition.reason, ("preempted", "the cluster took its room away"))
            return kind, _joined(said, "", condition.message)
    return None


def _waiting(pod: Pod, state: ContainerState) -> PodOutcome:
    reason = state.waiting.reason if state.waiting else ""
    if state.waiting is not None and reason in WAITING_REASONS:
        kind, said, is_final = WAITING_REASONS[reason]
        kind = "error" if kind == "image-pull" and NO_IMAGE.search(state.waiting.message) else kind
        message = _joined(said, reason, state.waiting.message)
        return PodOutcome("waiting", kind=kind, message=message, is_final=is_final)
    for condition in pod.status.conditions:
        if condition.type == "PodScheduled" and condition.reason == "Unschedulable":
            kind = "error" if NO_CLAIM.search(condition.message) else "launch"
            return PodOutcome(
                "waiting", kind=kind, message=_joined("its node cannot take it", "", _lacks(condition.message))
            )
    if reason == "ContainerCreating":
        command = f"kubectl -n {pod.metadata.namespace} describe pod {pod.metadata.name}"
        return PodOutcome("waiting", message=f"its node is preparing its image, volumes or network (see `{command}`)")
    return PodOutcome("waiting")


def _lacks(message: str) -> str:
    """`0/4 nodes are available: 1 Insufficient cpu, 3 node(s) didn't match Pod's node affinity. preemption: ...`"""
    _, is_list, said = message.partition(" nodes are available: ")
    if not is_list:
        return message
    found = []
    for part in said.split(". ")[0].split(", "):
        if not OTHER_NODES.search(part):
            text = part.lstrip("0123456789 ").rstrip(".")
            found.append(next((known.sub(ours, text) for known, ours in SCHEDULER_SAYS if known.match(text)), text))
    return ", ".join(found) or "it is no longer in the cluster"


def _joined(said: str, reason: str, message: str) -> str:
    return ": ".join(filter(None, (said, reason, _plain(message))))


def _plain(message: str) -> str:
    """Without the names of the programs it went through."""
    return WRAPPERS.sub("", message).removesuffix(": unknown").strip()
