"""The interface to a server that delivers notices."""

from typing import Protocol

from ffd.daemon.notices.message import Notice
from ffd.errors import Unavailable

LOGIN_PAUSE_MS = 900_000  # Servers ban a client whose login fails a few times in ten minutes.


class Postponed(Unavailable):
    """The server cannot take a message for this recipient now."""


class Rejected(Postponed):
    """The server refuses a message, but not for its address. The sink's settings or its account may be at fault."""


class Unanswered(Unavailable):
    """The server went silent while it had a message. It may have delivered it, so a quick retry could start a storm."""


class Transport(Protocol):
    async def connect(self) -> None:
        """Check that the server is reachable and accepts the credentials."""
        ...

    async def send(self, notice: Notice) -> None:
        """Deliver a notice within a limited time.

        Raise `Refusal` only if the server says that the recipient does not exist. `Postponed`, `Rejected` and
        `Unanswered` delay this recipient, and any other error concerns all recipients.
        """
        ...

    async def close(self) -> None: ...
