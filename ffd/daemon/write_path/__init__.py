"""The write path: inputs wait in the `inbox`, and the `controller` steps the core and commits the result.

Start with `inbox`, `controller` and `commits`. Then read `recovery`, which restores the state for a new leader, and
`restores`, which notices a database that was restored from a backup.
"""
