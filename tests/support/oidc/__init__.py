"""Shared code for the tests in `tests/oidc`."""
