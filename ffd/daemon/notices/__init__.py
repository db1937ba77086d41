"""Notices: tell users by mail or Slack when their runs start, have a problem or end.

    feed ─► collector ─► each user's outbox ─► message ─► mail or slack
               ▲
    `api.operations.notice_listeners`

The `sink` is an ordinary sink of `export`. Its receipts hold the outboxes, so unsent news is saved with the cursor and
survives a crash. Only a daemon with a sink of the kind `user-notices` imports this package.
"""
