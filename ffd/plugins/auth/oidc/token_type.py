"""Tell a provider's kinds of token apart. One key signs them all, so a valid signature does not say what a token is.

Logout tokens are always refused. `strict = false` turns off the other checks.

An ID token is addressed to a client, so it could pass as an access token where `audience` is the client ID, as with
Entra ID. Such a token needs a mark of an access token. A CI system has only one kind of token, which needs no mark.
"""

from base64 import urlsafe_b64decode
from typing import Any

from ffd.plugins.auth.oidc.claims import rejected
from ffd.plugins.auth.oidc.settings import Issuer

LOGOUT_EVENT = "http://schemas.openid.net/event/backchannel-logout"
# The values of the `typ` header that each kind of token may have. "" stands for no header.
HEADER_TYPES = {"access": ("at+jwt", "jwt", ""), "id": ("id_token+jwt", "jwt", "")}
# Claims that mark an access token if its header does not. An application's token may have no scope: Entra ID's then has
# `azpacr` or, in version 1, `appidacr`, and Auth0's has `gty`.
ACCESS_CLAIMS = ("scope", "scp", "azpacr", "appidacr", "gty", "client_id")
# Claims that show an unmarked token to be an ID token. `tid` is from Entra ID, which marks all of its access tokens.
ID_CLAIMS = ("nonce", "tid")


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
        hint += "; if you did, set strict = false in [[oidc.issuers]]"
        raise rejected(f"its typ header is not that of an {issuer.token} token", hint)
    if issuer.token == "id":
        _check_id_token(claims, issuer)
    elif header_type != "at+jwt" and _is_id_token(claims, issuer):
        raise rejected(
            "nothing marks it as an access token",
            f'{hint}; if the provider does not mark them, set token = "id" or strict = false in [[oidc.issuers]]',
        )


def _is_id_token(claims: dict[str, Any], issuer: Issuer) -> bool:
    """Return whether a token looks like an ID token of a provider whose access tokens look different."""
    if claims.get("typ") == "Bearer" or not claims.keys().isdisjoint(ACCESS_CLAIMS) or _is_from_dex(claims):
        return False
    return issuer.client_id in _audiences(claims) or not claims.keys().isdisjoint(ID_CLAIMS)


def _is_from_dex(claims: dict[str, Any]) -> bool:
    """Recognize Dex, whose access tokens are ID tokens. Its `sub` is a protobuf message of a user and a connector."""
    try:
        message = urlsafe_b64decode(f"{claims.get('sub')}==")
    except ValueError:
        return False
    if len(message) < 2 or message[0] != 0x0A:  # the tag of field 1, which its length follows
        return False
    rest = message[2 + message[1] :]
    return len(rest) > 2 and rest[0] == 0x12 and rest[1] == len(rest) - 2


def _audiences(claims: dict[str, Any]) -> list[Any]:
    return claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]


def _check_id_token(claims: dict[str, Any], issuer: Issuer) -> None:
    """Apply OpenID Connect Core, sections 2 and 3.1.3.7."""
    for name, types in (("iat", (int, float)), ("sub", (str,))):
        if type(claims.get(name)) not in types:
            raise rejected(f"it has no {name} claim", f"make the provider add {name} to its tokens")
    own_names = (claims["sub"], claims.get("email"))  # A Google service account is its own client.
    if "azp" in claims and claims["azp"] not in (issuer.client_id, *issuer.audiences, *own_names):
        raise rejected("it was issued to another client (azp)", "if you trust that client, add it to `audience`")
    if any(audience not in issuer.audiences for audience in _audiences(claims)):
        raise rejected("it is also meant for another audience", "if you trust that audience, add it to `audience`")
