"""The base class of the API response types. Import it from `pages`."""

import msgspec


class Page(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The base class of API response types."""
