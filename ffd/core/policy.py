"""The scheduling policy, which operators configure in the `[scheduling]` settings.

Quotas and weights are not part of the policy because they can change while the daemon runs. They are in `core.quota`.
"""

from typing import Annotated

import msgspec

LEVELS = {"nvlink": "nvlink", "same-rack": "rack", "block": "block", "zone": "zone"}


class Policy(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The scheduler's settings and their defaults.

    Some values exist only as baselines for benchmarks: `fifo` and `sjf` (shortest job first) for `order`, and `bestfit`
    and `fgd` (fragmentation gradient descent) for `placement`.
    """

    order: str = "fair"  # queue order: fair, fifo or sjf; fifo and sjf ignore fair share and priority
    backfill: bool = True  # let other gangs start ahead of a gang that does not fit, if they do not delay it
    reservations_count: int = 1  # maximum number of reservations for multi-node gangs, and again for other gangs
    # The maximum while only one project has pending work. Additional reservations preserve the submission order within
    # a project, but with several projects they would override fair share.
    project_reservations_count: int = 4
    # gangs that may overtake a gang with an unknown start time before its reservation applies
    overtakes_count: int = 16
    # Which tasks a higher priority stops: "all", those with a `checkpoint` field ("checkpointed"), those and the user's
    # own ("own"), or none ("reclaim"). Each of these also preempts to restore nominal quota, but "off" never preempts.
    preempt: str = "own"
    patience_ms: int = 600_000  # do not preempt for a gang that is expected to start within this time anyway
    victims_count: int = 64  # maximum number of gangs stopped for one gang by priority or fair share; reclaim is exempt
    max_grace_ms: int = 3_600_000  # upper limit on the grace period of any task
    min_runtime_ms: int = 0  # do not preempt an attempt that has run for less than this
    fair_share_preemption: bool = False  # let a tenant with a low share preempt tenants that keep a higher share
    # A gang that is overtaken for this long gets nodes and quota set aside, whatever the queue order. 0 disables this.
    starvation_ms: int = 21_600_000
    aging_admissions_count: int = 100  # admissions in the same project that earn a pending gang one priority point
    aging_points_count: int = 100  # maximum priority points gained by waiting; 0 disables aging
    usage_half_life_ms: int = 0  # half-life of past usage in fair share; 0 counts only current usage
    # How much one GPU of each model counts in fair share. An unlisted model counts as 1.
    gpu_weights: dict[str, Annotated[float, msgspec.Meta(ge=0.001, le=1_000)]] = msgspec.field(default_factory=dict)
    placement: str = "default"  # node scoring policy: default, fgd or bestfit
    # Maps the topology levels in workflow files to node labels. An unlisted level is used as the label name.
    levels: dict[str, str] = msgspec.field(default_factory=LEVELS.copy)
    quarantine_failures_count: int = 3  # distinct items whose failures quarantine a node or GPU; at most 100
    quarantine_window_ms: int = 3_600_000  # time window in which these failures are counted
    quarantine_ms: int = 600_000  # length of the first quarantine; doubles after each failure during probation
    quarantine_max_ms: int = 86_400_000  # maximum length of a quarantine
    # The maximum percentage of nodes or GPUs in quarantine. If more nodes fail, the cause is probably not the nodes.
    quarantine_nodes_percent: int = 50
    # A GPU task that fails with one of these texts at the end of its log gets the cause `gpu-error`. Case is ignored.
    gpu_error_patterns: tuple[str, ...] = (
        "uncorrectable ECC error",
        "uncorrectable NVLink error",
        "fallen off the bus",
        "node check failed",
    )
    recovery_ms: int = 21_600_000  # how long a failed multi-node gang keeps its nodes and quota; 0 disables this
    recovery_preemption: str = "off"  # which such gangs may preempt small ones to replace a node: off, quota or all
    failure_upload_ms: int = 600_000  # time to store the artifacts with `store_on_failure`, after the grace period
    progress_ms: int = 60_000  # how long an attempt must outlive a new checkpoint file for that to count as progress
    pace_outages: bool = True  # while tasks fail early all over the cluster, start one of each user every five minutes
    # Replaces `patience_ms` as far as the victims would lose much more than the wait costs. 0 disables this.
    costly_patience_ms: int = 0


def preempts_by_priority(policy: Policy) -> bool:
    """Return whether a higher priority can stop any running task."""
    return policy.preempt in ("all", "own", "checkpointed")


def yields_to_priority(policy: Policy, *, has_checkpoint: bool, is_own: bool) -> bool:
    """Return whether the policy lets a higher priority stop a task. `is_own` means that one user submitted both."""
    if policy.preempt == "own":
        return has_checkpoint or is_own
    if policy.preempt == "checkpointed":
        return has_checkpoint
    return policy.preempt == "all"


def stops_guests(policy: Policy) -> bool:
    """Return whether a waiting gang can stop any of the guests on its nodes."""
    return policy.preempt in ("all", "own")
