"""Decide what runs again after a failure, a manual retry or a restart.

`retry_rules` has the automatic retries. For `ffd retry`, start with `retry_review`, which combines the other modules:
`spec_diff` compares an updated file, and `retry_plan` or `requeue_plan` selects the tasks. `restart_review` checks
`ffd restart`.
"""
