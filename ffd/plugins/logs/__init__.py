"""Log stores, which hold the output of replicas.

`files` and `memory` implement `ports.LogStore`. `inotify` provides change notifications for `files`.

Start with `files`, and then read `tiered`, which joins it with a cold store (`cold_blobs` or `cold_clickhouse`).

A *cold store* is long-term storage for logs. The `[cold_logs]` settings select it.
"""
