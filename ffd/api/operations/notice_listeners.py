"""Decide which users get a message about a run (`ffd notify`), and about which *kinds* of news: start, problem or end.

A user's *wish* is such a list of kinds. It has three sources, of which each overrides the previous one:

1. `ffd notify --mine`, for all runs that the user submits or retries.
2. The run's label `ffd-notify`, which `ffd run --notify` sets for the submitter.
3. `ffd notify RUN`.

Call `Listeners.refresh` with the records that `notices` has stored, and then `of_run` for each run.
"""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from ffd.api.operations.notices import Wishes, decode_record
from ffd.core.model import Workflow
from ffd.protocol.notice_shapes import NOTIFY_LABEL, label_kinds
from ffd.protocol.shapes import SCHEDULE_LABEL, SHELL_LABEL


class RunFacts(msgspec.Struct):
    """What decides who hears about a run.

    Attributes:
        label: The value of the label `ffd-notify`, or None.
        retried_at_ms: When the ended run was last retried, or 0.
        is_scheduled: Whether a schedule started the run. `--mine` then covers only its problems.
        may_have_doubts: False if the run certainly has no doubt or warning, so that its page need not be read.
        has_older_start: Whether the run started before the sink existed.
        started_tasks: The tasks whose wait has been checked.
        is_shell: Whether it is a shell or a smoke test, which its user is watching.
    """

    id: int
    project: str
    by: str
    accepted_at_ms: int
    label: str | None
    retried_by: str = ""
    is_scheduled: bool = False
    may_have_doubts: bool = False
    retried_at_ms: int = 0
    has_older_start: bool = False
    started_tasks: set[str] = set()
    is_shell: bool = False

    @classmethod
    def of_row(cls, row: Workflow) -> RunFacts:
        is_scheduled = bool(row.scheduled_at) and SCHEDULE_LABEL in row.labels  # A repeat keeps only the time.
        label = row.labels.get(NOTIFY_LABEL)
        run = cls(row.id, row.project, row.by, row.accepted_at_ms, label, row.retried_by, is_scheduled, True)
        run.retried_at_ms = row.started_at_ms if row.round > 1 else 0
        run.is_shell = SHELL_LABEL in row.labels
        return run


class Wish(NamedTuple):
    """The kinds of news that a user wants about one run. `is_explicit` is False if they come from `--mine`."""

    kinds: tuple[str, ...]
    is_explicit: bool


class Listeners:
    """An index of all users' stored wishes."""

    def __init__(self) -> None:
        self._records: dict[str, bytes] = {}
        self._by_user: dict[str, Wishes] = {}
        self._by_run: dict[int, dict[str, tuple[str, ...]]] = {}

    def refresh(self, records: Mapping[str, bytes]) -> None:
        """Index the records that have changed. A user's record is never deleted."""
        if records == self._records:
            return
        for key, record in records.items():
            if record != self._records.get(key) and (wishes := decode_record(record, Wishes)):
                self._replace(wishes)
        self._records = dict(records)

    def _replace(self, wishes: Wishes) -> None:
        for run in self.wishes_of(wishes.user).runs:
            del self._by_run[run][wishes.user]
            if not self._by_run[run]:
                del self._by_run[run]
        self._by_user[wishes.user] = wishes
        for run, kinds in wishes.runs.items():
            self._by_run.setdefault(run, {})[wishes.user] = kinds

    def wishes_of(self, user: str) -> Wishes:
        return self._by_user.get(user) or Wishes(user)

    def of_run(self, run: RunFacts) -> dict[str, Wish]:
        """Return the wish of each user who wants any news about the run."""
        return {user: wish for user, wish in self.all_of_run(run).items() if wish.kinds}

    def all_of_run(self, run: RunFacts) -> dict[str, Wish]:
        """Return each user's wish about the run, even if it is to hear nothing."""
        wishes = {}
        for user in (run.by, run.retried_by):
            if (stored := self._by_user.get(user)) and not run.is_shell:
                kinds = tuple(kind for kind in stored.mine if kind == "problem" or not run.is_scheduled)
                wishes[user] = Wish(kinds, is_explicit=False)
        if run.label is not None:
            wishes[run.by] = Wish(label_kinds(run.label), is_explicit=True)
        for user, kinds in self._by_run.get(run.id, {}).items():
            wishes[user] = Wish(kinds, is_explicit=True)
        return wishes
