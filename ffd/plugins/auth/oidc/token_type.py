"""Tell a provider's kinds of token apart. One key signs them all, so a valid signature does not say what a token is.

Logout tokens are always refused. The other checks apply to an issuer with `strict = true`.
"""

from __future__ import annotations

from typing import Any

from ffd.plugins.auth.oidc.claims import rejected
from ffd.plugins.auth.oidc.settings import Issuer

LOGOUT_EVENT = "http://schemas.openid.net/event/backchannel-logout"
# The values of the `typ` header that each kind of token may have. "" stands for no header.
HEADER_TYPES = {"access": ("at+jwt", "jwt", ""), "id": ("id_token+jwt", "jwt", "")}
# Claims that mark an access token if its header does not. Entra ID's tokens for applications have only the last one.
ACCESS_CLAIMS = ("scope", "scp", "azpacr")


def check_token_type(header: dict[str, Any], claims: dict[str, Any], issuer: Issuer) -> None:
    """Raise `Refusal` if a verified token is not of the kind that the issuer's `token` setting names."""
    hint = f"send the provider's {issuer.token} token"
    header_type = str(header.get("typ", "")).lower().removeprefix("application/")  # RFC 7515, section 4.1.9
    events = claims.get("events")
    if header_type == "logout+jwt" or (isinstance(events, dict) and LOGOUT_EVENT in events):  # Back-Channel Logout, 2.4
        raise rejected("it is a logout token", hint)
    if not issuer.strict:
        return
    if header_type not in HEADER_TYPES[issuer.token]:
        raise rejected(f"its typ header is not that of an {issuer.token} token", hint)
    if issuer.token == "id":
        _check_id_token(claims, issuer)
    elif header_type != "at+jwt" and claims.get("typ") != "Bearer" and claims.keys().isdisjoint(ACCESS_CLAIMS):
        raise rejected(
            "nothing marks it as an access token",
            f'{hint}; if this issuer has only ID tokens, as CI systems do, set token = "id" in [[oidc.issuers]]',
        )


def _check_id_token(claims: dict[str, Any], issuer: Issuer) -> None:
    """Apply OpenID Connect Core, sections 2 and 3.1.3.7."""
    for name, types in (("iat", (int, float)), ("sub", (str,))):
        if type(claims.get(name)) not in types:
            raise rejected(f"it has no {name} claim", f"make the provider add {name} to its tokens")
    clients = (issuer.client_id,) if issuer.client_id else issuer.audiences
    if "azp" in claims and claims["azp"] not in clients:
        raise rejected("it was issued to another client (azp)")
    audiences = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
    if any(audience not in issuer.audiences for audience in audiences):
        raise rejected("it is also meant for another audience", "if you trust that audience, add it to `audience`")
