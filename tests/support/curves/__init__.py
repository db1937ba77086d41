"""Shared code for the tests in `tests/curves`."""
