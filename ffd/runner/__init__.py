"""The programs that run beside a task's own program. Users' programs never import them.

Start with `wrapper`, the task wrapper. It prepares the task (`setup_steps`, `python_env`), runs the program and stores
its `artifacts`. It reports each phase through `daemon_link`. The packages `curves`, `launchers`, `sampling`, `shell`
and `sidecar` have processes of their own. `flight_recorder` reports where the ranks of a hung program waited.

This package is part of the standalone SDK, so it runs on Python 3.9 without dependencies. It may import `ffd.sdk` and
`ffd.portable`.

Common terms:

* The *plan* is the runtime's instructions to the wrapper (`setup.Plan`).
* The *private directory* is a replica's own directory, into which the code snapshot is unpacked.
* A *phase* is a message to the daemon (`daemon_link`).
* A *doubt* is a warning, stored with the run, that its result may be wrong.
"""
