"""Parse the URL of an external server, and keep its credentials out of messages.

Any part of a URL except its scheme and host can be a credential. For example, the path of a Slack webhook is its key.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

HIDDEN = "***"
MIN_PATH_SECRET_CHARS = 8  # a shorter path segment or query value, such as `v1`, is not treated as a credential
_HOST = re.compile(r"(?P<name>[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::(?P<port>[0-9]{1,5}))?")
_USER_INFO = re.compile(r"(?<=://)[^/\s]*@")


class ServerUrl(NamedTuple):
    """The parts of `SCHEME://USER:PASSWORD@HOST:PORT,HOST:PORT/PATH?QUERY`.

    Attributes:
        hosts: Each server's name and port. The port is 0 if the URL has none. IPv6 addresses keep their brackets.
        user: The decoded user name.
        password: The decoded password.
    """

    scheme: str
    hosts: tuple[tuple[str, int], ...]
    user: str
    password: str
    path: str
    query: str

    def __repr__(self) -> str:
        return self.origin

    @property
    def origin(self) -> str:
        """The scheme and the hosts, which are safe to print."""
        return f"{self.scheme}://" + ",".join(f"{name}:{port}" if port else name for name, port in self.hosts)

    def secrets(self) -> list[str]:
        """Return the parts that may be credentials. A user name without a password is a token."""
        parts = re.split(r"[/&=]", f"{self.path}/{self.query}")
        long_parts = [part for part in parts if len(part) >= MIN_PATH_SECRET_CHARS]
        pairs = [pair for pair in self.query.split("&") if "=" in pair]  # these cover short values too
        return [self.password or self.user, *long_parts, *pairs, *map(unquote, long_parts + pairs)]


def parse_url(url: str, schemes: Iterable[str] = ()) -> ServerUrl:
    """Parse a URL whose scheme is one of `schemes`, if any are given. Raises ValueError, which never quotes the URL."""
    schemes = tuple(schemes)
    try:
        parts = urlsplit(url)
    except ValueError:
        raise ValueError("not a valid URL; percent-encode special characters in the password") from None
    if not parts.scheme or (schemes and parts.scheme not in schemes):
        raise ValueError(f"expected a URL that starts with {' or '.join(f'{s}://' for s in schemes) or 'SCHEME://'}")
    credentials, _, addresses = parts.netloc.rpartition("@")
    hosts = []
    for address in addresses.split(","):
        match = _HOST.fullmatch(address)
        # An unescaped `/`, `?` or `#` in a password would turn its beginning into the port, which is printed.
        if match is None or int(match["port"] or 0) > 65_535 or "@" in parts.path + parts.query + parts.fragment:
            raise ValueError("expected HOST or HOST:PORT; percent-encode special characters such as @ and / elsewhere")
        hosts.append((match["name"], int(match["port"] or 0)))
    user, _, password = credentials.partition(":")
    return ServerUrl(parts.scheme, tuple(hosts), unquote(user), unquote(password), parts.path, parts.query)


def without_secrets(text: str, secrets: Iterable[str]) -> str:
    """Hide the given secrets in `text`, as well as the user and password of any URL in it."""
    text = _USER_INFO.sub(f"{HIDDEN}@", text)
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        text = text.replace(secret, HIDDEN)
    return text
