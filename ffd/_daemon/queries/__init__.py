"""The read path: stored and archived workflows, event streams and trends."""
