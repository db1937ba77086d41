"""Shared code for the tests in `tests/core`."""
