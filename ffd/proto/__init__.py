"""The gRPC API definitions (`ffd/v1/*.proto`) and the Python code that `generate.py` produces from them.

This package imports no other ffd package. `ffd.protocol._codec` converts between protobuf messages and the core's
structs. Only `ffd._api`, `ffd._cli`, `ffd.client`, `ffd.protocol` and `ffd.sdk` use the messages directly.
"""
