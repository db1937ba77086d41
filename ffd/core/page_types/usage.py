"""The API response types for measured use, idle and reserved GPUs, and usage reports. Import them from `pages`."""

from ffd.core.page_types.page import Page


class UseValues(Page, frozen=True, kw_only=True):
    """Measured use over some time. A value that was not measured is None.

    Attributes:
        gpu_percent: The mean utilization of the allocated GPUs.
        gpu_memory_bytes: The most memory in use on one GPU.
        cpu_millis: The mean CPU use of a replica, in thousandths of a core.
        memory_bytes: The most RAM in use in one replica.
    """

    gpu_percent: float | None = None
    gpu_memory_bytes: int | None = None
    cpu_millis: int | None = None
    memory_bytes: int | None = None


class UsePage(Page, frozen=True, kw_only=True):
    """What an attempt was measured to use, and what each of its replicas requested.

    With gang roles, the request is that of the largest role, and each `GangRolePage` has its own use and request.

    Attributes:
        overall: The use during `measured_ms`.
        now: The latest samples of the running replicas. None if no sample is recent, or if the attempt has ended.
        measured_ms: For how long a replica was measured, on average. It starts again when the leader changes.
        unmeasured_count: The number of running replicas without a recent sample.
        replicas: The latest sample of each rank of a running gang. Set only if the history was requested.
        gpu_total_memory_bytes: The memory size of one GPU, or 0 if that is unknown.
        idlest_rank: The replica with the lowest mean GPU utilization, if `idlest_gpu_percent` is set.
        idlest_gpu_percent: That utilization. None unless the GPUs of several replicas were measured.
    """

    overall: UseValues
    now: UseValues | None = None
    measured_ms: int = 0
    unmeasured_count: int = 0
    replicas: tuple[UseValues, ...] = ()
    gpu_total_memory_bytes: int = 0
    idlest_rank: int = 0
    idlest_gpu_percent: float | None = None
    requested_gpu_millis: int = 0
    requested_mig_count: int = 0
    requested_cpu_millis: int = 0
    requested_memory_bytes: int = 0


class IdleReplica(Page, frozen=True, kw_only=True):
    """The idle GPUs of one replica. Its other GPUs may be busy.

    Attributes:
        workflow: The workflow's name and run number, such as `train.3`.
        item: The index in a fan-out, or -1 if the task is not one.
        user: Who submitted the workflow.
        display_name: The display name of `user`.
        gpus: The indices of the idle GPUs. They are nominal on a Kubernetes node, which chooses the devices itself.
        gpu_millis: The replica's share of each of them, in thousandths.
        idle_ms: How long all of them have been measured idle.
        memory_bytes: The memory that is allocated on them, or None if it was not measured.
        stops_in_ms: The least time until ffd stops the attempt if it stays idle, or None if ffd would not stop it.
        role: The replica's gang role, or "".
    """

    project: str
    workflow: str
    task: str
    item: int = -1
    attempt: int = 0
    rank: int = 0
    user: str = ""
    display_name: str = ""
    node: str = ""
    model: str = ""
    gpus: tuple[int, ...] = ()
    gpu_millis: int = 1_000
    idle_ms: int = 0
    memory_bytes: int | None = None
    stops_in_ms: int | None = None
    role: str = ""


class IdleReport(Page, frozen=True, kw_only=True):
    """The allocated GPUs that do nothing. In the totals, a shared GPU or a MIG slice counts as its fraction.

    Attributes:
        replicas: Those that have been idle longest come first.
        omitted_count: The number of further replicas that `limits.page_count` leaves out. The totals include them.
        unmeasured_gpus: The allocated GPUs that have no current measurement. They may or may not be idle.
    """

    replicas: tuple[IdleReplica, ...] = ()
    omitted_count: int = 0
    allocated_gpus: float = 0.0
    idle_gpus: float = 0.0
    unmeasured_gpus: float = 0.0


class ReservationPage(Page, frozen=True, kw_only=True):
    """The unused GPUs of one model that are reserved for one gang.

    Attributes:
        gang: The gang and its project, such as `llm.1/train of research`. Empty if the caller cannot read it.
        is_recovering: Whether the gang keeps these GPUs after a failure or a restart.
        start_at_ms: When the gang is due to start, or 0 if that is unknown or the gang is already late.
        blocker: The task in the gang's way that should run longest, or "" if the caller cannot read it.
        blocker_count: The number of all tasks in the gang's way.
    """

    gpu_millis: int = 0
    node_count: int = 0
    gang: str = ""
    is_recovering: bool = False
    start_at_ms: int = 0
    blocker: str = ""
    blocker_count: int = 0


class MeasuredUsage(Page, frozen=True, kw_only=True):
    """What was measured during the GPU time of a `UsagePage`. The rest of that time is unmeasured.

    Each amount that was used comes with the amount that was available or requested at the same times.
    """

    gpu_hours: float = 0.0  # with a reading of the utilization
    busy_gpu_hours: float = 0.0  # `gpu_hours` weighted by the utilization
    idle_gpu_hours: float = 0.0  # the part of `gpu_hours` below `idle_gpus.utilization_percent`
    used_gpu_memory_gib_hours: float = 0.0
    total_gpu_memory_gib_hours: float = 0.0
    used_cpu_hours: float = 0.0
    requested_cpu_hours: float = 0.0
    used_memory_gib_hours: float = 0.0
    requested_memory_gib_hours: float = 0.0


class UsagePage(Page, frozen=True, kw_only=True):
    """The GPU time of one project, user and GPU model. A dimension is empty if the report is not grouped by it."""

    project: str = ""
    user: str = ""
    model: str = ""
    gpu_hours: float = 0.0  # includes the lost hours
    preempted_gpu_hours: float = 0.0  # work that was lost to preemption or a drain
    failed_gpu_hours: float = 0.0  # work that was lost to a failure
    running_gpu_hours: float = 0.0  # `gpu_hours` without the lost and the starting hours
    starting_gpu_hours: float = 0.0  # from the allocation until all replicas were running
    waiting_gpu_hours: float = 0.0  # what attempts waited for before their allocation; not part of `gpu_hours`
    unconfirmed_gpu_hours: float = 0.0  # running hours that may be lost, because no checkpoint was reported
    failures: dict[str, int] = {}  # the number of failed or preempted attempts by cause
    display_name: str = ""  # of `user`
    measured: MeasuredUsage | None = None  # None if nothing was measured


class ClusterUsage(Page, frozen=True, kw_only=True):
    """Where all of the cluster's GPU-hours went in a period. The other amounts add up to `total_gpu_hours`.

    Attributes:
        since_at_ms: The start of the period, or the first hour of which ffd knows anything if that is later.
        running_gpu_hours: With the starting, preempted and failed hours, the sum of all `UsagePage` rows.
        reserved_gpu_hours: Unused, but reserved for a waiting or recovering gang.
        free_waiting_gpu_hours: Free while a task that requests GPUs was in the queue.
        free_gpu_hours: Free while no such task was in the queue.
        down_gpu_hours: Not ready, cordoned, quarantined or resting.
        outside_gpu_hours: Used by pods or jobs outside ffd.
        unrecorded_gpu_hours: An estimate of the unallocated hours while no daemon was the leader, or before 0.11.0.
    """

    since_at_ms: int = 0
    total_gpu_hours: float = 0.0
    running_gpu_hours: float = 0.0
    starting_gpu_hours: float = 0.0
    preempted_gpu_hours: float = 0.0
    failed_gpu_hours: float = 0.0
    reserved_gpu_hours: float = 0.0
    free_waiting_gpu_hours: float = 0.0
    free_gpu_hours: float = 0.0
    down_gpu_hours: float = 0.0
    outside_gpu_hours: float = 0.0
    unrecorded_gpu_hours: float = 0.0


class RunUsage(Page, frozen=True, kw_only=True):
    """The GPU-hours of one run in all its rounds, as in `WorkflowPage`."""

    id: int
    handle: str
    project: str
    user: str = ""
    display_name: str = ""
    state: str = ""
    gpu_hours: float = 0.0


class UsageReport(Page, frozen=True, kw_only=True):
    """The GPU time that was used in a period. `since_at_ms` is the requested start, rounded down.

    `cluster` is None unless the report covers all projects, and the caller may read them all.
    """

    since_at_ms: int
    until_at_ms: int
    rows: tuple[UsagePage, ...] = ()
    cluster: ClusterUsage | None = None
    runs: tuple[RunUsage, ...] = ()  # in a report by run, the most expensive runs that were unfinished in the period
