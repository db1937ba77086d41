"""Resolve, build and share a task's Python environment.

Start with `setup`, the task wrapper's step, and then read `locking` and `env_store`.
"""
