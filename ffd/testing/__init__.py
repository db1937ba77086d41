"""Shipped for tests, and for whoever writes a plugin.

`builders` make documents and nodes. `cluster` plays the core alone. `simloop`, `simulation` and `histories` play real
daemons in virtual time, with faults. `ledger` holds both to the invariants of histories. `conformance` has one suite
per kind of plugin. Never here: product code paths.
"""

from ffd import moved

moved.install()
