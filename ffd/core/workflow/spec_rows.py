"""Store a compiled workflow so that each large value takes space only once.

YAML aliases, `defaults` and sub-workflows copy values: 1,000 tasks that share a script of 100 KB encode to 100 MB. Such
a row is stored as a table instead, in which a value refers to earlier ones by their index:

    plain      {tasks: [{name: a, script: "..."}, {name: b, script: "..."}]}
    compact    0xC1 ["...", {name: a, script: #0}, {name: b, script: #0}, [#1, #2], {tasks: #3}]

MessagePack never uses the byte 0xC1, so it tells the two forms apart. A reference is an extension value. Strings stay
intact, so the blob collector still finds digests in them. A spec's digest is always that of its plain form.
"""

from hashlib import sha256
from typing import Any, Final

import msgspec
from msgspec import Raw, msgpack

from ffd.core.spec import Spec, Task

MARK: Final = b"\xc1"
MIN_ROW_BYTES: Final = 256 << 10  # a smaller row stays plain
MIN_SHARED_BYTES: Final = 512  # a smaller value is repeated
REFERENCE: Final = 1  # the extension type
_MAPS: Final = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))  # the first bytes of encoded maps
_ARRAYS: Final = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))

_decode_plain = msgpack.Decoder(Spec).decode


def compact_row(row: bytes) -> bytes:
    """Convert an encoded spec to the compact form if that at least halves its size."""
    if len(row) < MIN_ROW_BYTES:
        return row
    table: list[Raw] = []
    references: dict[bytes, msgpack.Ext] = {}  # by the digest of the plain value

    def share(raw: Raw) -> Raw | msgpack.Ext:
        if len(raw) < MIN_SHARED_BYTES:
            return raw
        plain = memoryview(raw)
        digest = sha256(plain).digest()
        if digest not in references:
            value: Any = raw
            if plain[0] in _MAPS:
                value = {key: share(each) for key, each in msgpack.decode(plain, type=dict[Any, Raw]).items()}
            elif plain[0] in _ARRAYS:
                value = [share(each) for each in msgpack.decode(plain, type=list[Raw])]
            references[digest] = msgpack.Ext(REFERENCE, len(table).to_bytes(4, "big"))
            table.append(Raw(msgpack.encode(value)))
        return references[digest]

    share(Raw(row))
    compact = MARK + msgpack.encode(table)
    return compact if 2 * len(compact) <= len(row) else row


def decode_spec(row: bytes) -> Spec:
    """Decode a spec in either form. Raise `msgspec.DecodeError` if the row is invalid."""
    if row[:1] != MARK:
        return _decode_plain(row)
    values: list[Any] = []
    decode = msgpack.Decoder(ext_hook=lambda _, index: values[int.from_bytes(index, "big")]).decode
    try:
        for raw in msgpack.decode(memoryview(row)[1:], type=list[Raw]):
            values.append(decode(raw))
        fields = values[-1]
        # Convert task by task, so that a large workflow does not block other threads.
        tasks = {
            name: tuple([msgspec.convert(task, Task) for task in fields.get(name, ())])
            for name in ("tasks", "finally_tasks")
        }
    except (IndexError, AttributeError, TypeError) as error:
        raise msgspec.DecodeError(f"invalid table of shared values: {error}") from None
    return msgspec.structs.replace(msgspec.convert({**fields, "tasks": (), "finally_tasks": ()}, Spec), **tasks)
