"""Leader redirects and error classification, shared by the SDK's gRPC and HTTP clients.

A standby daemon responds with the leader's address, and the client switches to that address. If the leader becomes
unreachable or hangs, the client returns to the configured daemon, which may know the new leader.
"""

from __future__ import annotations

from ffd.errors import FfdError, Refusal, Unavailable
from ffd.portable import tcp
from ffd.portable.addresses import canonical_address, is_tls, split_address
from ffd.sdk.errors import Superseded

# Error codes that are always retried, regardless of the response status, because the daemon may recover or fail over.
LATER = frozenset({"unavailable", "storage_full", "plugin", "internal", "fenced"})
EVERYWHERE = ("0.0.0.0:", "[::]:")  # bind addresses that mean "all interfaces"
_SCHEMES = ("unix:", "grpc://", "grpcs://")


class Target:
    """The daemon address to use for the next request. It changes when a standby daemon redirects to the leader.

    Attributes:
        home: The configured address.
        address: The last known address of the leader (the active daemon), initially `home`.
    """

    def __init__(self, home: str) -> None:
        self.home = home
        self.address = home

    def left(self, why: str, code: str = "") -> Unavailable:
        """Return to the configured address after a connection error or timeout, and return the exception to raise.

        `why` completes the message "the daemon at ADDRESS ...", e.g. with `did not answer in time`.
        """
        address, self.address = self.address, self.home
        return Unavailable(f"the daemon at {address} {why}", code=code)

    def fault(self, is_final: bool, code: str, message: str, hint: str, field: str) -> FfdError:
        """Convert an error response from the daemon into an exception for the caller to raise.

        `is_final` is true if the HTTP or gRPC status indicates that retrying would not help. For the code
        `unavailable`, `hint` may hold the leader's address. The next request then goes to that address.
        """
        if code == "superseded":
            return Superseded(message)
        if is_final and code not in LATER:
            return Refusal(message, code=code, hint=hint, field=field)
        if code == "unavailable":
            if endpoint := split_address(self.address):
                tcp.demote(endpoint.host, endpoint.port)
            self._follow_redirect(hint)
        return Unavailable(
            f"the daemon at {self.home} is temporarily unable to handle the request: {message}", code=code, hint=hint
        )

    def _follow_redirect(self, leader: str) -> None:
        """Switch to the leader's address, or back to the configured address if the redirect is unusable.

        A redirect from TLS to an unencrypted address is never accepted. If the leader's address is a wildcard such as
        0.0.0.0, the leader is assumed to run on the same host as the configured daemon.
        """
        for wildcard in EVERYWHERE:
            if leader.partition("://")[2].startswith(wildcard) and (home := split_address(self.home)):
                leader = leader.replace(wildcard, f"{home.host_and_port.rpartition(':')[0]}:", 1)
        is_allowed = leader.startswith(_SCHEMES) and (is_tls(leader) or not is_tls(self.home))
        is_new = leader not in (self.address, canonical_address(self.home))
        self.address = leader if is_allowed and is_new else self.home
