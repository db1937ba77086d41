"""Notices: tell users by mail or Slack when their runs start, have a problem or end.

    feed ─► collector ─► each user's outbox ─► message ─► mail or slack
               ▲
    `api.operations.notice_listeners`

*News* is what has happened to one run or schedule, and an *outbox* holds a user's unsent news. The `sink` is an
ordinary sink of `export`. Its *receipts*, which are a sink's own saved state, hold the outboxes, so unsent news is
saved with the cursor and survives a crash. Only a daemon with a sink of the kind `user-notices` imports this package.
"""
