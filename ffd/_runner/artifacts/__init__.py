"""Store a task's artifacts."""
