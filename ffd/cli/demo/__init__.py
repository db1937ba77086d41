"""The simulated cluster behind `ffd demo`.

The demo runs the real daemon, so any client can inspect and control it. Only the nodes, tasks and users are simulated.

* `serve` assembles and runs the demo.
* `work` generates submissions and task behavior from `workload.yaml`.
* `history` simulates the previous day, so that the cluster is already busy at startup.
* `cluster` provides the clock and runtime for the virtual nodes.
* `logs` generates task output.

The demo uses the real clock and shortens all durations. At 60x speed, a one-hour task runs for one minute, and its
reported duration is also one minute.
"""
