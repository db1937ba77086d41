"""Encode the SDK's ConfigMap in Kubernetes' protobuf format, to keep the request small.

In JSON, binary data grows by a third, which would bring the SDK close to the 1 MiB that many proxies allow a request.
The field numbers are those of Kubernetes' `generated.proto` files, and never change.
"""

import base64
from collections.abc import Callable, Mapping
from typing import Any

PROTOBUF = "application/vnd.kubernetes.protobuf"
MAGIC = b"k8s\0"
_VARINT, _LENGTH_DELIMITED = 0, 2  # wire types


def encode_config_map(manifest: Mapping[str, Any]) -> bytes:
    """Return the request body for a manifest whose metadata has only a name and labels."""
    metadata = manifest["metadata"]
    config_map = [
        _field(1, _field(1, metadata["name"].encode()) + _map(11, metadata["labels"], str.encode)),
        _map(2, manifest["data"], str.encode),
        _map(3, manifest["binaryData"], base64.b64decode),
        _varint(4 << 3 | _VARINT) + _varint(manifest["immutable"]),  # field 4; 1 to 3 are metadata, data and binaryData
    ]
    type_meta = _field(1, b"v1") + _field(2, b"ConfigMap")
    return MAGIC + _field(1, type_meta) + _field(2, b"".join(config_map))


def _map(number: int, entries: Mapping[str, str], encode: Callable[[str], bytes]) -> bytes:
    pairs = (_field(1, key.encode()) + _field(2, encode(value)) for key, value in entries.items())
    return b"".join(_field(number, pair) for pair in pairs)


def _field(number: int, data: bytes) -> bytes:
    return _varint(number << 3 | _LENGTH_DELIMITED) + _varint(len(data)) + data


def _varint(value: int) -> bytes:
    if value < 0x80:
        return bytes([value])
    return bytes([value & 0x7F | 0x80]) + _varint(value >> 7)
