"""The local runtime, which runs replicas as processes on this machine.

* `runtime` manages the replica lifecycle. `replica` implements graceful shutdown, and `exits` handles exits.
* `prepare` sets up a replica's files, environment and command, with `gang_env`, `sdk_copy` and the package `files`.
* `supervisor` is the parent process of all replicas. The daemon connects to it through `supervisor_client`.
* `file_pool` keeps empty files ready for the supervisor.
* `records` reads the files that show whether a replica has started or exited.
* `orphan_killer` cleans up leftover processes, using the system-specific operations in `processes`.
* `stuck_replicas` ends the replicas whose processes cannot be killed.
* The packages `host` and `gpus` detect and measure the machine's resources.

Running tasks name the files of `supervisor`, `exec_monitor`, `mask_secrets` and `wait_for_rank0`, so these scripts and
the modules that they import must stay in this directory.
"""
