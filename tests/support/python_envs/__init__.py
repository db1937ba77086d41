"""Shared code for the tests in `tests/python_envs`."""
