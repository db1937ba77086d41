"""Log stores, which hold the output of replicas.

`files` and `memory` implement `ports.LogStore`. `inotify` provides change notifications for `files`.
"""
