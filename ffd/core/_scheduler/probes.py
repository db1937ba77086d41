"""Start gangs out of turn, to find out whether early errors are the fault of a program or of the cluster.

* Fair share gives a broken GPU all runs of one project before any other's. So after a streak of one user's errors, one
  gang of another user goes first (`Streaks.probes`).
* During an outage with `pace_outages`, only such *probes* and recovering gangs start: one gang of each user every five
  minutes, preferably on a node that has had no error.

A probe respects quotas and all reservations, and preempts nothing. The other gangs keep their places in the queue.
"""

from __future__ import annotations

from ffd.core._cluster.streaks import host_of, user_of
from ffd.core._queue.groups import ENTRY_RANK, ENTRY_WORKFLOW, Lane
from ffd.core._scheduler.backfill import conflicts
from ffd.core._scheduler.gang_admission import GangAdmitter
from ffd.core._scheduler.proposal import Proposal
from ffd.core._scheduler.queue_order import Candidate
from ffd.core._scheduler.resting import waiting_runs
from ffd.core._scheduler.retry_placement import move_retry
from ffd.core._state.apply import State


class Probes:
    """The gangs that one scheduling cycle tries before the queue."""

    def __init__(self, state: State, admitter: GangAdmitter) -> None:
        self._state = state
        self._admitter = admitter
        self._started: set[str | int] = set()  # membership tests only

        first: dict[tuple[str | int, Lane], Candidate] = {}
        streaks = state.streaks
        lanes = state.ready_queue.lanes.values() if state.is_paced else _lanes_of(state, streaks.probes)
        for live, lane, entry in sorted(waiting_runs(state, lanes), key=lambda waiting: waiting[2]):
            has_turn = user_of(live.row) not in streaks.turn_at_ms if state.is_paced else live.row.id in streaks.probes
            if has_turn and lane.kind.shape.owner is None:
                first.setdefault((self._owner(live.row.id), lane), Candidate((), entry[ENTRY_RANK], entry, 0, lane))
        self._untried = list(first.values())[::-1]  # The most urgent is last.

    def _owner(self, workflow: int) -> str | int:
        """Return the user or the run whose one start a gang of this workflow uses."""
        return user_of(self._state.workflows[workflow].row) if self._state.is_paced else workflow

    def next(self) -> Proposal | None:
        """Propose the start of the next probe that fits, or return None."""
        state = self._state
        while self._untried:
            candidate = self._untried.pop()
            owner = self._owner(candidate.entry[ENTRY_WORKFLOW])
            if owner in self._started or not state.is_eligible(candidate.entry, candidate.lane):
                continue
            with self._admitter.usable_nodes_only(candidate):
                proposal = self._admitter.try_admit(candidate)
                if proposal is not None:
                    proposal = self._beside_reservations(proposal)
            if proposal is not None:
                self._started.add(owner)
                return proposal
        return None

    def _beside_reservations(self, proposal: Proposal) -> Proposal | None:
        """Move a probe off the reserved nodes and those of an outage. Return None if it would delay another gang."""
        state = self._state
        shape = proposal.lane.kind.shape
        reservations = [reservation for other, reservation in state.reservations.items() if other is not shape]
        failed_hosts = state.streaks.cluster.hosts if state.is_paced and state.streaks.cluster else {}
        failed = [node for node in state.capacity.nodes if host_of(state.capacity, node) in failed_hosts]
        reserved = [place.node for reservation in reservations for place in reservation.places]
        for avoided in (failed + reserved, reserved):
            moved = move_retry(state, proposal, reservations, avoided)
            if not conflicts(state, reservations, moved.places, shape.ask):
                return moved
        return None


def _lanes_of(state: State, workflows: list[int]) -> list[Lane]:
    alive = [state.workflows[workflow] for workflow in workflows if workflow in state.workflows]
    return list(dict.fromkeys([lane for live in alive for lane in live.lanes]))
