"""The core of ffd: a deterministic state machine that makes all workflow and scheduling decisions without I/O.

Its inputs are commands (user requests) and reports (observations, such as a process exit). Its outputs are events
(state changes) and effects (actions for the daemon, such as launching a task). `step.step` is the entry point. One call
to it is a step.

See docs/invariants.md for the design rules that this package must follow. See docs/architecture.md for its layers and a
suggested reading order.
"""

from ffd._compat import moved

moved.install()
