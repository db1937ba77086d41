"""Usage accounting: the GPU time that each project, user and GPU model has used and lost.

An attempt is charged when it ends, for the time from its admission to its end. The time is split between the hours in
which it was used. For example, an attempt holds 8 GPUs from 09:30 until it is preempted at 11:00:

    hour     used            lost to preemption
    09:00    4 GPU-hours     4 GPU-hours
    10:00    8 GPU-hours     8 GPU-hours

There is one stored row per account and day, independent of any workflow, so retention does not affect the totals. To
bound their size, old days are merged into periods of 30 days, and the oldest periods are eventually dropped.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from ffd.core.model import REMOVED, Attempt, Cause
from ffd.core.resources import MODEL_PREFIX, amounts_on
from ffd.core.spec import Task

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
MONTH_MS = 30 * DAY_MS
HOURLY_FOR_MS = 92 * DAY_MS  # how long usage is kept by the hour
MAX_ROWS = 50_000  # checked once a day
MAX_ACCOUNTS = 5_000  # per period; further accounts are combined in `OVERFLOW`

Account = tuple[str, str, str]  # (project, user, GPU model)
Period = tuple[int, int]  # (start time, length), where the length is a day or a month
Totals = list[int]  # [used, lost to preemption, lost to failure], in thousandths of a GPU times milliseconds
USED, PREEMPTED, FAILED = range(3)
OVERFLOW: Account = ("(other)", "", "")

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(dict[int, Totals]).decode
_decode_key = msgspec.json.Decoder(tuple[Period, Account]).decode


def gpu_millis_by_model(task: Task, attempt: Attempt) -> dict[str, int]:
    """Return the thousandths of a GPU that an attempt holds of each model. A MIG profile counts as a model."""
    request = task.resources
    if not request.gpu_count and not request.mig_count:
        return {}
    held = amounts_on(request, len(attempt.places), attempt.models)
    if not request.gpu_count:
        return {request.mig_profile: held["gpus"]}
    named = {name.removeprefix(MODEL_PREFIX): held[name] for name in held if name.startswith(MODEL_PREFIX)}
    unnamed = held["gpus"] - sum(named.values())
    return {**named, "": unnamed} if unnamed else named


def lost_since_ms(task: Task, attempt: Attempt, stopped_at_ms: int) -> int:
    """Return the time from which the work of a failed attempt is lost.

    A task with `checkpoint` saves its work when ffd asks it to stop, unless the reason is that a replica has failed.
    """
    if task.checkpoint is not None and attempt.stop_cause is not None and attempt.stop_cause.rank < 0:
        return stopped_at_ms
    return max(attempt.admitted_at_ms, attempt.saved_at_ms)


class UsageLedger:
    """The GPU time of all ended attempts. Only `State.apply` and `State.load` change it.

    Attributes:
        periods: For each period and account, the totals by hour of the day. A month has a single entry, 0.
    """

    __slots__ = ("_changed", "periods")

    def __init__(self) -> None:
        self.periods: dict[Period, dict[Account, dict[int, Totals]]] = {}
        self._changed: dict[tuple[Period, Account], None] = {}

    def load(self, key: str, row: bytes) -> None:
        if row:
            period, account = _decode_key(key)
            self.periods.setdefault(period, {})[account] = _decode(row)

    def take_rows(self) -> dict[str, bytes]:
        """Return the meta rows that have changed since the last call."""
        rows = {}
        for period, account in self._changed:
            hours = self.periods.get(period, {}).get(account)
            rows[f"usage/{msgspec.json.encode((period, account)).decode()}"] = _encode(hours) if hours else REMOVED
        self.drop_rows()
        return rows

    def drop_rows(self) -> None:
        self._changed.clear()

    def charge(
        self,
        project: str,
        user: str,
        task: Task,
        attempt: Attempt,
        failure: Cause | None,
        stopped_at_ms: int,
        at_ms: int,
    ) -> None:
        """Record an attempt that ended at `at_ms`. `failure` is None if it succeeded or was cancelled."""
        today = (at_ms - at_ms % DAY_MS, DAY_MS)
        is_new_day = today not in self.periods
        for model, millis in gpu_millis_by_model(task, attempt).items():
            self._add_span((project, user, model), USED, millis, attempt.admitted_at_ms, at_ms)
            if failure is not None:
                column = PREEMPTED if failure.kind == "preempted" else FAILED
                self._add_span(
                    (project, user, model), column, millis, lost_since_ms(task, attempt, stopped_at_ms), at_ms
                )
        if is_new_day and today in self.periods:
            self._compact(today[0])

    def _add_span(self, account: Account, column: int, millis: int, from_ms: int, until_ms: int) -> None:
        while from_ms < until_ms:
            is_old = from_ms - from_ms % MONTH_MS + MONTH_MS < until_ms - HOURLY_FOR_MS
            length_ms, step_ms = (MONTH_MS, MONTH_MS) if is_old else (DAY_MS, HOUR_MS)
            end_ms = min(until_ms, from_ms - from_ms % step_ms + step_ms)
            period = (from_ms - from_ms % length_ms, length_ms)
            self._totals(period, account, from_ms % length_ms // step_ms)[column] += millis * (end_ms - from_ms)
            from_ms = end_ms

    def _totals(self, period: Period, account: Account, hour: int) -> Totals:
        """Return the totals to add to, and mark their row as changed."""
        accounts = self.periods.setdefault(period, {})
        if account not in accounts and len(accounts) >= MAX_ACCOUNTS:
            account = OVERFLOW
        self._changed[period, account] = None
        return accounts.setdefault(account, {}).setdefault(hour, [0, 0, 0])

    def _compact(self, today_ms: int) -> None:
        """Merge old days into months. While there are too many rows, merge newer days too, and then drop months."""
        for day in sorted(period for period in self.periods if period[1] == DAY_MS and period[0] < today_ms):
            if day[0] >= today_ms - HOURLY_FOR_MS and self.row_count <= MAX_ROWS:
                break
            month = (day[0] - day[0] % MONTH_MS, MONTH_MS)
            for account, hours in sorted(self._remove(day).items()):
                merged = self._totals(month, account, 0)
                merged[:] = map(sum, zip(merged, *hours.values(), strict=True))
        while self.row_count > MAX_ROWS:
            self._remove(min(self.periods))

    def _remove(self, period: Period) -> dict[Account, dict[int, Totals]]:
        accounts = self.periods.pop(period)
        self._changed.update(((period, account), None) for account in accounts)
        return accounts

    @property
    def row_count(self) -> int:
        return sum(map(len, self.periods.values()))

    def round_down(self, at_ms: int) -> int:
        """Return the latest time, up to `at_ms`, from which usage can be counted exactly."""
        month_ms = at_ms - at_ms % MONTH_MS
        return month_ms if (month_ms, MONTH_MS) in self.periods else at_ms - at_ms % HOUR_MS

    def since(self, since_at_ms: int) -> Iterator[tuple[Account, Totals]]:
        """Yield the parts of each account's usage from a time that `round_down` returned."""
        for (start_ms, length_ms), accounts in self.periods.items():
            for account, hours in accounts.items() if start_ms + length_ms > since_at_ms else ():
                parts = [totals for hour, totals in hours.items() if start_ms + hour * HOUR_MS >= since_at_ms]
                if parts:
                    yield account, list(map(sum, zip(*parts, strict=True)))
