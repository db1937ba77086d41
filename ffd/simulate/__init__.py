"""Simulate: the scheduler of the daemon on a virtual clock, and what comes out of it. Nothing runs, nothing is stored.

Read: `scenario` (one simulation, put together) -> `inventory` or `live` (the cluster: given, or that of a daemon) ->
`trace`, `jsonl`, `synthetic` -> `workload` (what is submitted when) -> `engine` (a world around `core.step`) ->
`record`, `measure` (what is gathered while it goes on) -> `result` (the figures) -> `page`, `charts` (how they look).

Imports core, errors, settings, the reader of documents (`api.source`) and the two pure modules beside the plugins
(`pretend`, `behaviour`). Called by `ffd simulate` and the benches. Never here: event loops, threads, a second
scheduler. Only `files` reads what a user gives.
"""

from ffd import moved

moved.install()
