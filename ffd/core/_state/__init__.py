"""The core's state: applying events, maintaining indexes, and loading and saving rows."""
