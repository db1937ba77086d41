"""Handlers for work that waits for something other than capacity: another run, a budget, or a path that is in use."""
