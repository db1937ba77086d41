"""The cluster of `ffd demo`: the real daemon over simulated nodes, busy from the first moment.

Read: `serve` (put together, and kept going) -> `work` (what the teams submit, and how it behaves) -> `past` (what
happened before one looks) -> `cluster` (nodes on a coarse clock) -> `logs` (what the tasks print). `workload.yaml` is
the workload. Everything is the daemon's own but for what runs on the nodes: any client may look, and act.

Time is real: at 60 times speed a task that takes an hour takes a minute, and is said to. Never here: decisions of the
scheduler, a second API, the dashboard.
"""

from ffd import moved

moved.install()
