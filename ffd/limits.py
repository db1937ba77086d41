"""The `[limits]` settings table, shared by the settings loader, the daemon and the API server."""

from __future__ import annotations

from ffd.core.limits import Limits as CoreLimits

PAGE_COUNT = 1_000  # entries that a client may ask for at once, though it gets them in several pages


class Limits(CoreLimits, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What the core enforces, and what the shell does. It is a core Limits, so it goes to the core as it is.

    Limits of documents are not here: what a document may be is the same for `ffd lint` and for every daemon."""

    # the writer and those around it
    inbox_count: int = 10_000  # commands and reports that wait for the writer; more are refused as `unavailable`
    batch_count: int = 1_000  # inputs of one step, hence of one commit
    cache_files_count: int = 10_000  # files that `cache.files` of one workflow names, with those in directories
    cache_files_bytes: int = 256 << 20  # the same, all together: they are read at each submit
    launches_count: int = 32  # launches and stops under way at once
    barriers_count: int = 1_000  # barriers of one attempt that are kept; passed ones make room
    watch_backlog_count: int = 10_000  # events that wait for one slow watcher; ten times more become a gap
    log_bytes: int = 64 << 20  # kept of each replica's log; the middle is dropped, with a marker
    # the API
    message_bytes: int = 4 << 20  # one gRPC message, or an HTTP body that is not a document
    document_bytes: int = 16 << 20  # one submitted document
    params_bytes: int = 256 << 10  # all parameters of one workflow, as JSON
    name_chars: int = 512  # a reference, a project, a key, a label or another short text
    labels_count: int = 64  # labels of one submit
    submits_count: int = 1_000  # documents of one SubmitBatch
    page_count: int = PAGE_COUNT  # entries of one page of any list
    reply_bytes: int = 3 << 20  # one page of workflows, tasks or items; a larger one is cut, and says so
    connections_count: int = 2_000  # open connections of each listener; fewer if `ulimit -n` is low
    connection_streams_count: int = 1_000  # calls and streams at once on one gRPC connection; more wait at the client
    watchers_count: int = 1_000  # open watch and follow streams, gRPC and HTTP together
    request_ms: int = 60_000  # a call that is not a stream and has no deadline of its own
    heartbeat_ms: int = 15_000  # between signs of life of an idle HTTP event stream
    compile_inline_bytes: int = 8 << 10  # a larger document is compiled in a thread
    compile_thread_bytes: int = 512 << 10  # a larger document is compiled in a process of its own
    compile_threads_count: int = 2  # documents compiled at once in threads, and as many in processes
    compile_cache_bytes: int = 4 << 20  # compiled documents that are kept
    log_read_bytes: int = 1 << 20  # one piece of a log that is asked for
    log_chunk_bytes: int = 64 << 10  # one piece of a followed log; a longer line is given in pieces
    log_buffer_count: int = 16  # pieces that wait for one reader of followed logs
    log_streams_count: int = 256  # replicas that one reader follows at once; the others wait their turn
    log_backlog_count: int = 200_000  # replicas that wait their turn
    log_partial_ms: int = 1_000  # how long an unfinished line is held back
    log_event_id_chars: int = 6_000  # position of an HTTP log stream; must fit in a header
    metrics_count: int = 256  # metrics of one report of a task
