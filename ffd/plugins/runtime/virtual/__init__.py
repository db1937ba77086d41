"""The virtual runtime, which simulates nodes and tasks."""
