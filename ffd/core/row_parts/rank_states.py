"""The part of an attempt's stored row that says what PyTorch's flight recorder showed (see `hangs.dump_rule`)."""

from typing import Annotated, Final, Literal

import msgspec

MAX_RANKS_COUNT: Final = 1 << 20  # in one job
Rank = Annotated[int, msgspec.Meta(ge=0, le=MAX_RANKS_COUNT)]


class RankState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What one rank's dump says. `ffd.runner.flight_recorder.dumps.RankState` describes the fields."""

    status: Literal["waiting", "idle", "missing", "unknown"]
    group: str = ""
    number: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)] = 0
    operation: str = ""
    place: str = ""


class ReplicaDumps(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The states of one replica's ranks. Equal states are stored once, with their ranks."""

    world_size: Rank
    states: tuple[tuple[RankState, tuple[Rank, ...]], ...]
