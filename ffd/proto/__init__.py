"""The gRPC API definitions (`ffd/v1/*.proto`) and the Python code that `generate.py` produces from them.

This package imports no other ffd package. `ffd.protocol.codec` converts between protobuf messages and the core's
structs. Only `ffd.api`, `ffd.cli`, `ffd.client`, `ffd.protocol` and `ffd.sdk` use the messages directly.
"""
