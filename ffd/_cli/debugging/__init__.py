"""Commands that reach into a task."""
