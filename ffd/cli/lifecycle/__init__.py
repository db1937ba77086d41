"""Decide which daemon serves a command, and start and stop the daemons of a user's own state directory.

| Lifetime    | Started by                      | Starts           | Ends                         | Module        |
|-------------|---------------------------------|------------------|------------------------------|---------------|
| lasting     | `daemon run`, `daemon start`    | tasks, schedules | when it is stopped           | `lasting`     |
| temporary   | `run`, `submit`, `retry`, SDK   | tasks            | when idle, stopped, replaced | `temporary`   |
| maintenance | `cancel`, `set`, `rm`, `secret` | nothing          | with its command             | `maintenance` |
| (a reader)  | `ls`, `web` and other viewers   | nothing          | with its command             | `embedded`    |

Only a lasting daemon starts if an address is configured, and it replaces a temporary daemon. The others start only if
no daemon is running. Running tasks outlive every daemon, and the next one adopts them.

`routing` chooses the row for a command, and `runner` does so for `run`, `submit` and `retry`. `transition` makes
commands wait while a daemon exits or replaces another. `spawn` starts a daemon's process, which runs `daemon_process`.
`own_daemon` tells the user about the temporary daemon that a command has started.
"""
