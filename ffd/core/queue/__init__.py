"""The ready queue of pending items, and work that is deferred to later steps."""
