"""The `[blobs]` settings table."""

import re
from pathlib import Path
from typing import Annotated
from urllib.parse import unquote

import msgspec

from ffd.portable.buckets import BUCKET_SCHEMES as BUCKET_SCHEMES

_URL = re.compile(r"file:///.*|(s3|gs|az)://[a-z0-9][a-z0-9._-]*(/[\w=,@-][\w.=,@-]*)*/?", re.ASCII)
_ENDPOINT = re.compile(r"https?://[\w.:\[\]-]+(/[\w./-]*)?", re.ASCII)
_BUCKET_ONLY = ("endpoint", "unchecked_uploads")
_S3_ONLY = ("region", "access_key_id", "secret_access_key")


class BlobSettings(msgspec.Struct, frozen=True, kw_only=True):
    url: str = ""  # file:///DIRECTORY, or BUCKET/PREFIX after s3://, gs:// or az://; "" = in the state directory
    endpoint: str = ""  # the URL of a server other than the cloud's own
    region: str = ""
    access_key_id: str = ""  # "" = use the AWS_* variables or the machine's role
    secret_access_key: Annotated[str, msgspec.Meta(extra={"secret": True})] = ""
    project_bytes: int = 0  # the quota of each project; 0 = unlimited
    cached_bytes: int = 0  # the blobs that only a project's cached results keep; 0 = unlimited
    unchecked_uploads: bool = False  # allow direct uploads to a server that does not enforce their checksums

    def __post_init__(self) -> None:
        errors = []  # these do not quote the values, which may contain a password
        if self.url and not _URL.fullmatch(self.url):
            errors.append("url: expected file:///DIRECTORY, or BUCKET/PREFIX after s3://, gs:// or az://")
        elif not self.url.startswith("s3://"):
            errors += [f"{name}: applies only to an s3:// url" for name in _S3_ONLY if getattr(self, name)]
        if not self.url.startswith(BUCKET_SCHEMES):
            errors += [f"{name}: applies only to a bucket" for name in _BUCKET_ONLY if getattr(self, name)]
        if self.endpoint and not _ENDPOINT.fullmatch(self.endpoint):
            errors.append("endpoint: expected http://HOST:PORT or https://HOST:PORT")
        if bool(self.access_key_id) != bool(self.secret_access_key):
            errors.append("access_key_id: must be set together with secret_access_key")
        if errors:
            raise ValueError("\n".join(errors))

    @property
    def directory(self) -> Path | None:
        """The directory that a file:// URL names."""
        return Path(unquote(self.url.removeprefix("file://"))) if self.url.startswith("file://") else None
