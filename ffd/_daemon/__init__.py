"""The daemon, which performs the I/O around the side-effect-free workflow logic in `ffd.core`.

The daemon passes client commands and task status reports to the core. It stores the core's decisions and then executes
them, for example by launching tasks:

    inbox -> controller -> launcher -> (runtime) -> watcher -> inbox

Suggested reading order:

1. Startup: `bootstrap`, `dependencies`, `app`.
2. Leadership: `leader_election`, `lease_guard`, `leader_term`.
3. `write_path` orders inputs, commits decisions and recovers the state.
4. `execution` launches tasks and reports what happens to them.
5. `backend` serves the API, with the help of `queries`.
6. Background work: `jobs`, `export`, `series`, `blob_collector`, `telemetry`.
7. `offline` has the tools that need exclusive access to the store.

Rules for this package:

* A decision must be durable before it is executed or shown to clients (design rule 7).
* Plugins, the clock and failpoints are injected. Only `clock` reads the system time or generates random numbers.
* Only `error_boundary` may use `except Exception`.
* Every collection that can grow has a named limit (design rule 12).
"""

from ffd._compat import moved

moved.install()
