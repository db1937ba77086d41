"""The table [postgres]: settings of the store `postgres`. Apart from it, so that reading a file imports no driver."""

from __future__ import annotations

from typing import Annotated

import msgspec


class PostgresSettings(msgspec.Struct, frozen=True, kw_only=True):
    dsn: Annotated[str, msgspec.Meta(extra={"secret": True})] = ""  # postgres://USER:PASSWORD@HOST:PORT/DATABASE
    dsn_file: str = ""  # a file with nothing but the same, read again for each connection
