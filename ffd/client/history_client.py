"""The `Client` methods that read and follow events and logs."""

from collections.abc import AsyncIterator, Sequence

from ffd.client.connection import Connection
from ffd.errors import Unavailable
from ffd.proto.ffd.v1 import logs_pb2
from ffd.proto.ffd.v1 import workflows_pb2 as pb
from ffd.proto.ffd.v1.logs_grpc import LogsStub
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub
from ffd.protocol.codec import from_proto
from ffd.protocol.shapes import (
    EventBatch,
    LogBatch,
    LogChunk,
    WatchPage,
)

PAGE_COUNT = 1_000


class HistoryCalls:
    """A mixin that provides the event and log methods of `Client`."""

    _connection: Connection
    _project: str

    # ------------------------------------------------------------------------------------------------------- events

    def watch(
        self, ref: str = "", *, token: str = "", project: str = "", follow: bool = True
    ) -> AsyncIterator[WatchPage]:
        """Stream events in the daemon's internal format.

        This format can change between releases, so prefer `events`, which takes the same arguments. If you read too
        slowly, the daemon drops events and sends a page with `gap` set.
        """
        return self._events(WatchPage, self._watch_request(ref, token, project, follow))

    def events(
        self, ref: str = "", *, token: str = "", project: str = "", follow: bool = True
    ) -> AsyncIterator[EventBatch]:
        """Stream the events of one workflow, one project, or all workflows that you can access.

        The events have the stable format described in docs/reference/events.md. If the connection drops or you read too
        slowly, the stream automatically resumes from the last token.

        Args:
            ref: If given, stream only this workflow's events and stop when it finishes.
            token: Where to start. Pass "" for new events only, "0.0" for the whole history, or an event's `id` or a
                batch's `token` to continue after that point.
            project: If `ref` is empty, stream only this project's events. A trailing slash, as in `research/`, includes
                subprojects.
            follow: If false, stop after the existing events. The last batch is empty and has a token for resuming.

        Yields:
            Batches of events, in order. A batch with `gap` set means that events may be missing, either because the
            stream was interrupted before its first token or because the daemon no longer stores them.
        """
        request = self._watch_request(ref, token, project, follow)
        request.version = 1
        return self._events(EventBatch, request)

    def _watch_request(self, ref: str, token: str, project: str, follow: bool) -> pb.WatchRequest:
        return pb.WatchRequest(ref=ref, project=self._project, token=token, scope=project, until_now=not follow)

    async def _events[P: (WatchPage, EventBatch)](self, kind: type[P], request: pb.WatchRequest) -> AsyncIterator[P]:
        request.send_position = True
        budget = self._connection.retry_budget(lasts=not request.until_now)
        while True:
            try:
                async with self._connection.subscribe(WorkflowsStub, "Watch", request, budget) as messages:
                    async for message in messages:
                        if message.gap and request.version and _is_at_or_before(request.token, message.token):
                            break  # we fell behind: resubscribe to read the missed events from the event log
                        page = from_proto(kind, message)
                        request.token = page.token or request.token
                        budget.renew()
                        if page.events or page.gap or request.until_now:  # otherwise, it only has the position
                            yield page
                    else:
                        return
                continue
            except Unavailable as error:
                await budget.wait(error)
            if not request.token:
                yield kind(token="", gap=True)

    async def story(self, ref: str, *, token: str = "", limit: int = PAGE_COUNT) -> WatchPage:
        """Read up to about `limit` past events of the workflow `ref`, in the daemon's internal format.

        To continue reading, pass the result's `token` as `token`. A result without events means that there are no more
        events yet. If `ref` is "", read the events of all workflows and the cluster. This requires access to all
        projects. The token "last" selects the last `limit` events of a workflow.
        """
        request = pb.StoryRequest(ref=ref, project=self._project, token=token, limit=limit)
        return from_proto(WatchPage, await self._connection.call(WorkflowsStub, "Story", request))

    # --------------------------------------------------------------------------------------------------------- logs

    async def read_log(
        self,
        ref: str,
        task: str,
        *,
        item: int = 0,
        attempt: int = 0,
        rank: int = 0,
        offset: int = 0,
        limit_bytes: int = 1 << 20,
    ) -> LogChunk:
        """Read a chunk of one replica's log.

        Args:
            ref: The workflow.
            task: The task name.
            item: The item's index in a fan-out.
            attempt: The attempt number, or 0 for the latest attempt.
            rank: The replica's rank in its gang.
            offset: The byte offset to start at. A negative offset counts back from the end of the log.
            limit_bytes: The maximum number of bytes to read.

        Returns:
            The chunk. To continue reading, pass its `next_offset` as `offset`.
        """
        request = logs_pb2.ReadLogRequest(
            ref=ref,
            project=self._project,
            task=task,
            item=item,
            attempt=attempt,
            rank=rank,
            offset=offset,
            limit_bytes=limit_bytes,
        )
        return from_proto(LogChunk, await self._connection.call(LogsStub, "Read", request))

    async def follow_log(
        self,
        ref: str,
        task: str = "",
        *,
        item: int = -1,
        attempt: int = 0,
        ranks: Sequence[int] | None = None,
        offset: int = 0,
        since_at_ms: int = 0,
        follow: bool = True,
        cursor: str = "",
        until_at_ms: int = 0,
        search_texts: Sequence[bytes] = (),
    ) -> AsyncIterator[LogBatch]:
        """Stream the logs of a workflow, task or item until it finishes.

        Output is never skipped or repeated, even after a reconnect. Each replica's output arrives in order, and so do
        the attempts of each item.

        Args:
            ref: The workflow.
            task: The task name, or "" for all tasks.
            item: The item's index, or -1 for all items.
            attempt: The attempt number, or 0 for all attempts.
            ranks: The ranks of the replicas to include, or None for all replicas.
            offset: The byte offset to start at in each log. A negative offset counts back from the end.
            since_at_ms: Start at this Unix timestamp in milliseconds. Slightly older output may be included. Cannot be
                combined with `offset`.
            follow: If false, stop after the existing output instead of waiting for more.
            cursor: The `cursor` of a previously received batch, to resume after that batch.
            until_at_ms: Stop at this timestamp. Some later output may be included. Requires `follow=False`.
            search_texts: Lets the daemon leave out whole lines that contain none of these texts.
        """
        budget = self._connection.retry_budget(lasts=follow)
        while True:
            request = logs_pb2.FollowLogRequest(
                ref=ref,
                project=self._project,
                task=task,
                item=item if item >= 0 else None,
                attempt=attempt,
                ranks=ranks or (),
                offset=offset,
                since_at_ms=since_at_ms,
                until_at_ms=until_at_ms,
                follow=follow,
                cursor=cursor,
                search_texts=search_texts,
            )
            try:
                async with self._connection.subscribe(LogsStub, "Follow", request, budget) as messages:
                    async for message in messages:
                        cursor = message.cursor
                        budget.renew()
                        yield from_proto(LogBatch, message)
                return
            except Unavailable as error:
                await budget.wait(error)


def _is_at_or_before(token: str, other: str) -> bool:
    """Return whether the event log position `token` is in the same commit as `other` or an earlier commit.

    Returns False if `token` is empty.
    """
    return bool(token) and int(token.partition(".")[0]) <= int(other.partition(".")[0])
