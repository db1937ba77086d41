"""The `Client` method for metric series."""

from collections.abc import Sequence
from itertools import chain

from msgspec.structs import replace

from ffd.client.connection import Connection
from ffd.proto.ffd.v1 import series_pb2 as pb
from ffd.proto.ffd.v1.series_grpc import MetricsStub
from ffd.protocol.codec import from_proto
from ffd.protocol.series_shapes import Series, SeriesPage


class SeriesCalls:
    """A mixin that provides `Client.series`."""

    _connection: Connection
    _project: str

    async def series(
        self,
        ref: str,
        task: str = "",
        item: int = -1,
        *,
        names: Sequence[str] = (),
        attempt: int = 0,
        points: int = 0,
        limit: int = 0,
        use: bool = False,
    ) -> SeriesPage:
        """Return the points that a workflow's tasks have reported with `ffd.progress`.

        Args:
            task: The task, or "" for all tasks.
            item: The item's index, or -1 for all items.
            names: The metrics, or none for all.
            attempt: Read only this attempt. By default, each replaces the earlier ones from its first step on.
            points: Downsample each series to at most this many points, or 0 for every point.
            limit: If nonzero, stop once there are this many series or pages. `next` then says whether any is left.
            use: Return the measured GPU, CPU and memory use instead, by seconds since the workflow was accepted.
        """
        request = pb.ReadSeriesRequest(
            ref=ref,
            project=self._project,
            task=task,
            item=item if item >= 0 else None,
            attempt=attempt,
            names=names,
            points=points,
            raw=not points,
            use=use,
        )
        pages: list[SeriesPage] = []
        pieces: dict[tuple[str, int, str], list[Series]] = {}
        while not pages or (request.after and not 0 < limit <= max(len(pieces), len(pages))):
            pages.append(from_proto(SeriesPage, await self._connection.call(MetricsStub, "ReadSeries", request)))
            request.after = pages[-1].next
            for piece in pages[-1].series:
                pieces.setdefault((piece.task, piece.item, piece.name), []).append(piece)
        return SeriesPage(
            series=tuple(map(_joined, pieces.values())),
            names=tuple(dict.fromkeys(name for page in pages for name in page.names)),
            warnings=tuple(dict.fromkeys(warning for page in pages for warning in page.warnings)),
            next=request.after,
            dropped_reason=max(page.dropped_reason for page in pages),  # "missing" outranks "expired"
        )


def _joined(pieces: list[Series]) -> Series:
    return replace(
        pieces[-1],
        steps=tuple(chain.from_iterable(piece.steps for piece in pieces)),
        values=tuple(chain.from_iterable(piece.values for piece in pieces)),
        times_ms=tuple(chain.from_iterable(piece.times_ms for piece in pieces)),
        gaps=tuple(piece.offset + index for piece in pieces for index in piece.gaps),
        offset=0,
    )
