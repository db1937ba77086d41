"""Decode a ConfigMap from Kubernetes' protobuf format, for the fake API server."""

import base64
from collections import defaultdict

from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet


def decode_config_map(body):
    fields = _fields(_fields(body.removeprefix(b"k8s\0"))[2][0])
    metadata = _fields(fields[1][0])
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": metadata[1][0].decode(), "labels": _map(metadata[11])},
        "immutable": bool(fields[4][0]),
        "data": _map(fields[2]),
        "binaryData": _map(fields[3], base64.b64encode),
    }


def _map(entries, encode=bytes):
    return {entry[1][0].decode(): encode(entry[2][0]).decode() for entry in map(_fields, entries)}


def _fields(data):
    """Return a message's values by field number."""
    values = defaultdict(list)
    for field in UnknownFieldSet(Empty.FromString(data)):
        values[field.field_number].append(field.data)
    return values
