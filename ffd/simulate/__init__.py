"""Discrete-event simulation of the daemon's scheduler, used by `ffd simulate` and the benchmarks.

The simulator runs the real core on a virtual clock. It starts no tasks and stores nothing. Suggested reading order:

* `scenario` assembles one simulation.
* `inventory` and `live` provide the cluster, from a description or from a daemon's snapshot.
* `trace`, `jsonl` and `synthetic` build a `workload`, which is a timed list of submissions.
* `node_failures` makes nodes fail and return at random.
* `engine` advances the clock and calls `core.step`.
* `record` and `measure` collect statistics, and `result` summarizes them.
* `html_report` and `charts` render the result.

This package must not use event loops or threads, and must not duplicate scheduling logic. Only `files` reads the user's
input files.
"""
