"""Claims from an issuer's UserInfo endpoint (OpenID Connect Core, section 5.3), for issuers with `userinfo = true`.

The endpoint needs an access token. If the daemon verifies ID tokens, the bearer token is therefore a pair:

    ID_TOKEN~ACCESS_TOKEN

The ID token proves who the caller is, and that they logged in to ffd. The access token, which may be opaque, only adds
claims about that same user.
"""

import asyncio
import hashlib
import logging
import re
from base64 import urlsafe_b64encode
from typing import Any

import msgspec

from ffd.errors import FfdError, Unavailable
from ffd.plugins.auth.oidc.claims import EMAIL_VERIFIED_CLAIMS, rejected, without_nulls
from ffd.plugins.auth.oidc.settings import Issuer
from ffd.portable import oauth

MAX_REQUESTS = 4  # at a time for each issuer, so that a slow provider cannot occupy the daemon's threads
WAIT_S = 15.0
RETRY_S = 3.0  # how long a result answers for its token, so that retries do not use up the provider's rate limit
TOKEN_CLAIMS = ("iat", "nbf", "typ")  # optional claims that describe the token, so UserInfo must not supply them
REFUSED_HINT = (
    "run `ffd login` again; if that does not help, the daemon's administrator can check that `scopes` in "
    '[[oidc.issuers]] has openid, and set token = "id" if the endpoint refuses tokens that are meant for an API'
)


def check_pair(header: dict[str, Any], claims: dict[str, Any], access_token: str) -> None:
    """Raise `Refusal` unless `access_token` is usable, and matches the ID token's `at_hash` if it has one."""
    if not re.fullmatch("[!-~]+", access_token):
        raise rejected("it lacks the access token for UserInfo", "run `ffd login` again, with ffd 0.3 or newer")
    if "at_hash" in claims and header["alg"] != "EdDSA":  # Core, section 3.1.3.6, defines no hash for EdDSA
        digest = hashlib.new(f"sha{header['alg'][2:]}", access_token.encode()).digest()
        if urlsafe_b64encode(digest[: len(digest) // 2]).decode().rstrip("=") != str(claims["at_hash"]).rstrip("="):
            raise rejected("its ID token and access token were not issued together")


class UserInfo:
    """The UserInfo endpoint of one issuer. Calls with the same token share a request that is open or recent."""

    def __init__(self, issuer: Issuer) -> None:
        self._issuer = issuer
        self._url = ""  # discovered on first use, and again after a failure
        self._failure = ""
        self._slots = asyncio.Semaphore(MAX_REQUESTS)
        self._pending: dict[str, asyncio.Task[dict[str, Any] | None]] = {}

    async def complete(self, claims: dict[str, Any], access_token: str) -> dict[str, Any]:
        """Return a verified token's `claims`, together with those that only the endpoint has.

        Raises `Refusal` if the provider refuses `access_token`, and `Unavailable` if it does not answer.
        """
        if access_token not in self._pending:
            self._pending[access_token] = asyncio.create_task(self._fetch(access_token), name="oidc userinfo")
        fetched = await asyncio.shield(self._pending[access_token])
        if fetched is None:
            raise Unavailable(
                f"the daemon cannot fetch your claims from {self._issuer.issuer}",
                hint="see the daemon's log for the cause",
            )
        if not fetched:
            raise rejected("the provider's UserInfo endpoint refused it", REFUSED_HINT)
        if self._issuer.token == "id" and fetched["sub"] != claims.get("sub"):
            raise rejected("its ID token and access token belong to different users")
        added = {name: value for name, value in fetched.items() if name not in TOKEN_CLAIMS}
        # `email_verified` describes only the address that came with it.
        if "email" not in claims and "email" in added:
            claims = {name: value for name, value in claims.items() if name not in EMAIL_VERIFIED_CLAIMS}
        elif claims.get("email") != added.get("email"):
            added = {name: value for name, value in added.items() if name not in EMAIL_VERIFIED_CLAIMS}
        return added | claims

    async def _fetch(self, access_token: str) -> dict[str, Any] | None:
        """Return the result of `_request`, or None after logging why there is none."""
        try:
            async with asyncio.timeout(WAIT_S), self._slots:
                fetched = await asyncio.to_thread(self._request, access_token)
        except (FfdError, TimeoutError) as error:
            failure = error.message if isinstance(error, FfdError) else "the identity provider does not answer"
            if failure != self._failure:
                logging.getLogger(__name__).warning("cannot fetch UserInfo from %s: %s", self._issuer.issuer, failure)
            self._url, self._failure = "", failure
            return None
        finally:
            asyncio.get_running_loop().call_later(RETRY_S, self._pending.pop, access_token)
        self._failure = ""
        return fetched

    def _request(self, access_token: str) -> dict[str, Any]:
        """Return the user's claims, or none if the provider refuses the token (RFC 6750, section 3.1). This blocks."""
        issuer, url = self._issuer, self._url
        if not url:
            url = self._url = oauth.endpoint(oauth.discover(issuer.issuer, issuer.ca_file), "userinfo_endpoint")
        status, body, _ = oauth.send_request(url, None, f"Bearer {access_token}", issuer.ca_file)
        if status in (400, 401, 403):
            return {}
        if status != 200 or body is None:
            raise oauth.bad_response(url, status)
        if body.get("sub") is None:  # it is required, so this is an error message, not a user without groups
            raise Unavailable(f"the identity provider answered {url} without a sub claim")
        try:
            msgspec.json.encode(body)
        except UnicodeError, RecursionError:
            raise Unavailable(f"the identity provider answered {url} with claims that cannot be stored") from None
        return without_nulls(body)
