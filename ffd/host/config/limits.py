"""The `[limits]` settings table, shared by the settings loader, the daemon and the API server."""

from ffd.core.limits import Limits as CoreLimits

PAGE_COUNT = 1_000  # maximum entries per list request; the response may still be split into several pages


class Limits(CoreLimits, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The `[limits]` table of the daemon's settings file.

    It inherits the limits that `ffd.core` enforces, and adds those that the daemon and the API enforce.

    The limits on a workflow file's structure are not configurable, so that `ffd lint` and every daemon accept the same
    files.
    """

    # Daemon limits
    inbox_count: int = 10_000  # size of the command and report queues; further commands fail as `unavailable`
    batch_count: int = 1_000  # inputs per step, and therefore per commit
    cache_files_count: int = 10_000  # files in one workflow's `cache.files`, including directory contents
    cache_files_bytes: int = 256 << 20  # total size of those files, which are read at every submission
    launches_count: int = 32  # concurrent launch and stop requests
    barriers_count: int = 1_000  # barriers kept per attempt; completed barriers are evicted when needed
    watch_backlog_count: int = 10_000  # events buffered per subscriber; falling ten times as far behind causes a gap
    log_bytes: int = 1 << 30  # log size per replica, or less if space is short; a longer log loses its middle
    series_bytes: int = 64 << 20  # stored metric points per attempt; beyond this, they are downsampled
    # API limits
    message_bytes: int = 4 << 20  # size of a gRPC message, or of an HTTP body other than a workflow file
    document_bytes: int = 16 << 20  # size of a submitted workflow file
    code_bytes: int = 64 << 20  # total size of the files in a code snapshot, before compression
    params_bytes: int = 256 << 10  # total size of a workflow's parameters, encoded as JSON
    name_chars: int = 512  # length of a reference, project name, key, label or other short string
    labels_count: int = 64  # labels in a workflow file, and in the request that submits it
    schedules_count: int = 10_000  # schedules per top-level project
    submits_count: int = 1_000  # workflow files per SubmitBatch call
    page_count: int = PAGE_COUNT  # entries per page of any list
    reply_bytes: int = 3 << 20  # size of a page of workflows, tasks or items; larger pages are cut and marked
    connections_count: int = 20_000  # per listener, of users and of tasks each; reduced if `ulimit -n` is low
    connection_streams_count: int = 1_000  # concurrent calls and streams per gRPC connection; clients queue the rest
    watchers_count: int = 1_000  # open event and log streams, across gRPC and HTTP
    caller_requests_count: int = 10_000  # requests per second from one user or one attempt of a task
    team_requests_count: int = 500  # requests per second from the users of one team while another team is active
    failed_logins_count: int = 60  # failed authentications per minute from one address; valid tokens always work
    request_ms: int = 60_000  # timeout for a non-streaming call that sets no deadline
    heartbeat_ms: int = 15_000  # interval of the heartbeats that keep streams open through a proxy
    compile_inline_bytes: int = 8 << 10  # larger workflow files are compiled in a thread
    compile_thread_bytes: int = 512 << 10  # larger workflow files are compiled in a subprocess
    compile_threads_count: int = 2  # concurrent compilations, counted separately for threads and subprocesses
    compile_cache_bytes: int = 4 << 20  # size of the cache of compiled workflow files
    log_read_bytes: int = 1 << 20  # bytes returned by one log read
    log_chunk_bytes: int = 64 << 10  # chunk size when following a log; longer lines are split
    log_buffer_count: int = 16  # chunks buffered for each client that follows logs
    log_streams_count: int = 256  # replica logs that one client follows concurrently; the rest are queued
    log_backlog_count: int = 200_000  # replicas queued because log_streams_count was reached
    log_partial_ms: int = 1_000  # how long to wait for the rest of an incomplete log line
    log_event_id_chars: int = 6_000  # length of an HTTP log stream's resume position, which must fit in a header
    metrics_count: int = 384  # metrics per progress report, and metric series per attempt
    series_points_count: int = (
        10_000  # points per metric series in a response, unless the client pages through all points
    )
