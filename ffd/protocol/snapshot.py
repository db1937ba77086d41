"""Split a snapshot of the daemon's state into chunks for streaming to a client, and reassemble it.

Each chunk is a MessagePack-encoded `Rows` object with a subset of the rows. The client imports this module, so keep its
imports lightweight.
"""

from collections.abc import Iterator

import msgspec

from ffd.core.model import Rows
from ffd.errors import Refusal

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Rows).decode
ROW_BYTES = 64  # approximate overhead per row, in addition to its value


def pieces(rows: Rows, most_bytes: int) -> Iterator[bytes]:
    """Encode a snapshot's stored records (`rows`) in chunks of up to roughly `most_bytes`, for streaming.

    A record larger than that gets its own chunk.
    """
    part, size = Rows(), 0
    for group in Rows.__struct_fields__:
        for key, blob in getattr(rows, group).items():
            if size and size + len(blob) + ROW_BYTES > most_bytes:
                yield _encode(part)
                part, size = Rows(), 0
            getattr(part, group)[key] = blob
            size += len(blob) + ROW_BYTES
    if size:
        yield _encode(part)


def join(rows: Rows, piece: bytes) -> None:
    """Decode a snapshot chunk and merge it into `rows`. Raise `Refusal` if the chunk cannot be decoded."""
    try:
        part = _decode(piece)
    except msgspec.DecodeError as error:
        raise Refusal(f"the snapshot cannot be read: {error}", code="unsupported") from None
    for group in Rows.__struct_fields__:
        getattr(rows, group).update(getattr(part, group))
