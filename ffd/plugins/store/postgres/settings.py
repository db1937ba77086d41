"""The `[postgres]` settings table. It has its own module so that reading settings does not import the driver."""

from typing import Annotated

import msgspec


class PostgresSettings(msgspec.Struct, frozen=True, kw_only=True):
    dsn: Annotated[str, msgspec.Meta(extra={"secret": True})] = ""  # postgres://USER:PASSWORD@HOST:PORT/DATABASE
    dsn_file: str = ""  # A file that contains only the DSN. It is read again for each new connection.
