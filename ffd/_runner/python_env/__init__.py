"""Resolve, build and share a task's Python environment."""
