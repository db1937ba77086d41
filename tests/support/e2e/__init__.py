"""Shared code for the tests in `tests/e2e`."""
