"""Check the claims of a token whose signature is verified, and turn them into a user with roles.

With an issuer named `sso` and a binding of the group `/research/llm` to the role `write` in `research/llm`, the claims

    {"sub": "7f3a", "groups": ["/research/llm"]}

give the user `sso:7f3a`, who is in the group `sso:/research/llm` and can write to `research/llm`. The prefix keeps the
names of different issuers, static tokens and local users apart wherever they are stored or compared.
"""

from collections.abc import Collection, Sequence
from typing import Any

from ffd.errors import Refusal
from ffd.plugins.auth.oidc.settings import Binding, Conditions, Issuer
from ffd.plugins.auth.tokens import project_name
from ffd.plugins.ports import Grant, Principal

EMAIL_VERIFIED_CLAIMS = ("email_verified", "xms_edov")  # in order of precedence
LOGIN_HINT = "run `ffd login`, or get a new token"
CLOCK_SKEW_S = 60  # how far in the future a token's start (`nbf`) may be
MAX_TIME_S = 1 << 40
MAX_NAME_CHARS = 255  # OpenID Connect's limit for `sub`
TOKEN_TYPES = {"access": "Bearer", "id": "ID"}  # Keycloak's `typ` claim for the tokens that clients may send
KNOWN_TOKEN_TYPES = ("Bearer", "ID", "Refresh", "Offline", "Logout")


def rejected(reason: str, hint: str = LOGIN_HINT) -> Refusal:
    """Build the error for an unacceptable token. `reason` must not quote the token."""
    return Refusal(f"the token is not valid: {reason}", code="unauthenticated", hint=hint)


def without_nulls(claims: dict[str, Any]) -> dict[str, Any]:
    """Drop the claims that are null. Some providers send that instead of leaving a claim out."""
    return {name: value for name, value in claims.items() if value is not None}


def check_claims(claims: dict[str, Any], issuer: Issuer, now_s: float) -> None:
    """Raise `Refusal` unless the token is valid at `now_s`, is of the right type and meets the issuer's conditions."""
    check_lifetime(claims, now_s)
    if claims.get("typ") in KNOWN_TOKEN_TYPES and claims["typ"] != TOKEN_TYPES[issuer.token]:
        raise rejected(f"it is not an {issuer.token} token", f"send the provider's {issuer.token} token")
    if unmet := first_unmet(issuer.claims, claims):
        raise rejected(
            f"its {unmet} claim does not have the required value",
            "use an account or job that meets the issuer's `claims` in the daemon's settings",
        )


def check_lifetime(claims: dict[str, Any], now_s: float) -> None:
    expires_s, starts_s = claims["exp"], claims.get("nbf", 0)
    if not all(type(value) in (int, float) and 0 <= value < MAX_TIME_S for value in (expires_s, starts_s)):
        raise rejected("its exp or nbf claim is not a Unix time")
    if expires_s <= now_s:
        raise rejected("it has expired")
    if starts_s > now_s + CLOCK_SKEW_S:
        raise rejected("it is not valid yet", "check the clocks of the daemon and the identity provider")


def principal_of(claims: dict[str, Any], issuer: Issuer, bindings: Sequence[Binding]) -> Principal:
    """Build the caller, with the role of each binding that matches. A caller that none matches has no permissions."""
    return principal_for(issuer, bindings, _user(claims, issuer), _groups(claims, issuer), claims)


def principal_for(
    issuer: Issuer, bindings: Sequence[Binding], user: str, groups: Collection[str], claims: dict[str, Any]
) -> Principal:
    """Build a user from names without the issuer's prefix. If `claims` is empty, no claim condition is met."""
    grants = [
        grant_of(binding)
        for binding in bindings
        if binding.issuer in ("", issuer.name)
        and binding.user in ("", user)
        and (not binding.group or binding.group in groups)
        and not first_unmet(binding.claims, claims)
    ]
    return Principal(
        name=f"{issuer.name}:{user}",
        projects=(),
        permissions=(),
        groups=tuple(f"{issuer.name}:{group}" for group in groups),
        grants=tuple(dict.fromkeys(grants)),
        expires_at_ms=int(claims.get("exp", 0) * 1000),
    )


def grant_of(binding: Binding) -> Grant:
    conditions = [f"{kind} {name}" for kind, name in (("user", binding.user), ("group", binding.group)) if name]
    conditions += [f"claim {claim}" for claim in binding.claims]
    return Grant(project_name(binding.project), binding.role, ", ".join(("oidc.bindings", *conditions)))


def _user(claims: dict[str, Any], issuer: Issuer) -> str:
    user = lookup(claims, issuer.user_claim)
    if type(user) is int:
        user = str(user)
    if not _is_name(user):
        raise rejected(
            f"its {issuer.user_claim} claim is missing or is not a usable name",
            "make the provider add this claim, or change the issuer's `user_claim` in the daemon's settings",
        )
    if issuer.user_claim == "email" and not is_email_verified(claims, issuer):
        if _email_verdict(claims) is None:
            raise rejected(
                "it has no email_verified claim, so its e-mail address is not verified",
                "make the provider add this claim; if only administrators can set addresses, the daemon's "
                "administrator can set assume_email_verified = true in [[oidc.issuers]]",
            )
        raise rejected("its e-mail address is not verified", "verify your address with the identity provider")
    return str(user)


def is_email_verified(claims: dict[str, Any], issuer: Issuer) -> bool:
    """Return whether the provider vouches for the token's address, or the operator does where the token is silent."""
    verdict = _email_verdict(claims)
    return issuer.assume_email_verified if verdict is None else verdict


def _email_verdict(claims: dict[str, Any]) -> bool | None:
    """Return whether the token marks its address as verified, or None if it does not say.

    Entra ID has its own claim, `xms_edov`, which it sends as a boolean or as a string such as "1".
    """
    for claim in EMAIL_VERIFIED_CLAIMS:
        if claims.get(claim) is not None:
            return claims[claim] in (True, "true", "1")
    return None


def _groups(claims: dict[str, Any], issuer: Issuer) -> dict[str, None]:
    """Return the caller's groups as an ordered set."""
    if not issuer.groups_claim:
        return {}
    groups, elsewhere = lookup(claims, issuer.groups_claim), claims.get("_claim_names")
    if groups is None and (
        (isinstance(elsewhere, dict) and issuer.groups_claim in elsewhere)
        or (issuer.groups_claim == "groups" and claims.get("hasgroups"))
    ):
        raise rejected(
            "the provider left out your groups because there are too many",
            'in Entra ID, emit only the groups assigned to the application, or use app roles (groups_claim = "roles")',
        )
    return dict.fromkeys(filter(_is_name, groups if isinstance(groups, list) else [groups]))


def _is_name(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) <= MAX_NAME_CHARS and value.isprintable()


def lookup(claims: Any, path: str) -> Any:
    """Return the claim `path`, or None. A dot selects a nested claim, unless it is part of a claim's name."""
    if not isinstance(claims, dict):
        return None
    if path in claims:
        return claims[path]
    parent = max((name for name in claims if path.startswith(f"{name}.")), key=len, default=None)
    return None if parent is None else lookup(claims[parent], path[len(parent) + 1 :])


def first_unmet(conditions: Conditions, claims: dict[str, Any]) -> str:
    """Return the first claim that has none of its allowed values, or "". A list needs one allowed element."""
    for path, allowed in conditions.items():
        if as_texts(allowed).isdisjoint(as_texts(lookup(claims, path))):
            return path
    return ""


def as_texts(value: object) -> set[str]:
    """Return one or more scalars as text, because providers send numbers and booleans both with and without quotes."""
    values = value if isinstance(value, list | tuple) else [value]
    return {
        str(each).lower() if isinstance(each, bool) else str(each) for each in values if isinstance(each, str | int)
    }
