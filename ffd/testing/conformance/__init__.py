"""Conformance suites that test a runtime, store or log store plugin against the contract of its interface.

Each suite has a tuple `CHECKS` of async functions. A check takes an object that gives access to the plugin, and raises
`AssertionError` if the plugin violates the contract. No test framework is required. With pytest, parametrize a test
over `CHECKS`.

Start with the suite for your plugin: `runtime`, `store`, `logs` or `sink`.
"""

__all__ = ["logs", "runtime", "sink", "store"]
