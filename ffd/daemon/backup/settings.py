"""The `[backup]` settings table."""

from typing import Annotated

import msgspec

from ffd.plugins.blobs.settings import BlobSettings


class BackupSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How to reach a backup location in a bucket. The fields mean the same as in `[blobs]`."""

    endpoint: str = ""
    region: str = ""
    access_key_id: str = ""
    secret_access_key: Annotated[str, msgspec.Meta(extra={"secret": True})] = ""

    def __post_init__(self) -> None:
        self.for_url("s3://bucket")

    def for_url(self, url: str) -> BlobSettings:
        """Return the settings of a client for `url`. Raise ValueError if they are invalid."""
        return BlobSettings(url=url, **msgspec.structs.asdict(self))
