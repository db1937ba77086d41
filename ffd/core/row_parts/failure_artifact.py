"""The part of an item's stored row (`model.Item`) that lists what its unsuccessful attempts have stored."""

import msgspec


class FailureArtifact(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One replica's copy of an artifact with `store_on_failure`, from an attempt that did not succeed."""

    name: str
    attempt: int
    rank: int
    uri: str
    size: int
    sha256: str
