"""Shared code for the tests in `tests/differential`."""
