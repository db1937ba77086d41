"""Performance benchmarks for ffd.

Run `python -m bench` for all benchmarks, or `python -m bench NAME...` for a selection. Each benchmark prints its
results next to the targets and any baseline measured in the same run. A missed target does not fail the run.
"""
