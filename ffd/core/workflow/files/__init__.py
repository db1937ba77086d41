"""Decide which files an attempt reads and writes, so that the runtime can fetch, verify and protect them.

Start with `staging`, and then `input_artifacts` for what an attempt reads, and `path_claims` for what it writes.
"""
