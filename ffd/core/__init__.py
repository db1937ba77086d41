"""The core of ffd: a deterministic state machine that makes all workflow and scheduling decisions without I/O.

The core receives commands and reports, and it emits events and effects. `step.step` is the entry point.

See docs/invariants.md for the design rules that this package must follow. See docs/architecture.md for its layers and a
suggested reading order.
"""

from ffd import moved

moved.install()
