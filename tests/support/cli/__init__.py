"""Shared code for the tests in `tests/cli`."""
