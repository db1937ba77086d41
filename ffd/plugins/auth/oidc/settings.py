"""The `[oidc]` settings: the trusted token issuers, and the roles that their users get."""

import re
from typing import Annotated, Literal
from urllib.parse import urlsplit

import msgspec

from ffd.plugins.ports import TASK_AUDIENCE, Permission
from ffd.portable.oauth import is_secure

ClaimValue = str | int | bool
Conditions = dict[str, ClaimValue | tuple[ClaimValue, ...]]  # claim -> the required value, or a list of alternatives

# Issuers that give tokens to the general public, by host, with the claims that can tie a token to one organization.
PUBLIC_ISSUERS = {
    "token.actions.githubusercontent.com": (
        "repository_id", "repository_owner_id", "enterprise_id", "repository", "repository_owner", "sub",
    ),
    "gitlab.com": ("project_id", "namespace_id", "project_path", "namespace_path", "groups_direct", "sub"),
    "accounts.google.com": ("hd", "email", "sub"),
}  # fmt: skip
# The parameters that `ffd login` sets itself.
FLOW_PARAMS = (
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "redirect_uri",
    "response_type",
    "scope",
    "state",
)
# The default of `groups_max_age_ms` for users, which is longer than a holiday. A CI job's claims describe the job, and
# nobody can withdraw them, so they have no limit by default.
GROUPS_MAX_AGE_MS = 60 * 86_400_000
_OMITTED = -1
_NAME = re.compile(r"[a-z][a-z0-9-]{0,31}")


class Issuer(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An `[[oidc.issuers]]` entry: an identity provider whose tokens the daemon accepts."""

    issuer: str  # the `iss` claim, which is also the URL for discovery
    audience: str | tuple[str, ...]  # the `aud` claim must contain one of these
    name: str = "sso"  # the prefix of this issuer's users and groups, as in `sso:alice`
    claims: Conditions = {}  # conditions that every token must meet
    user_claim: str = "sub"
    groups_claim: str = "groups"  # "" = no groups
    token: Literal["access", "id"] = "access"  # which of the provider's tokens clients send
    client_id: str = ""  # for `ffd login`; "" = callers bring their own tokens, as CI jobs do
    client_secret: Annotated[str, msgspec.Meta(extra={"secret": True})] = ""  # given to anyone who runs `ffd login`
    scopes: tuple[str, ...] = ("openid", "profile", "offline_access")
    login_params: dict[str, str] = {}  # extra parameters of the authorization request
    strict: bool = True  # check the token's kind, an ID token's client, and `iss` in the login's redirect
    userinfo: bool = False  # add the claims that only the provider's UserInfo endpoint has
    assume_email_verified: bool = False  # trust an `email` that the token does not mark, for notices and `user_claim`
    jwks_uri: str = ""  # the URL of the signing keys; "" = find it by discovery
    jwks_file: str = ""  # a file with the signing keys, instead of a URL
    ca_file: str = ""  # the certificate authorities that the daemon trusts for this provider; "" = the system's
    # How long after a token's expiry its groups and claims still count for schedules and notices; 0 = no limit
    groups_max_age_ms: Annotated[int, msgspec.Meta(ge=0)] = _OMITTED

    @property
    def audiences(self) -> tuple[str, ...]:
        return (self.audience,) if isinstance(self.audience, str) else self.audience

    def __post_init__(self) -> None:
        if self.groups_max_age_ms == _OMITTED:
            msgspec.structs.force_setattr(self, "groups_max_age_ms", GROUPS_MAX_AGE_MS if self.client_id else 0)
        if not is_secure(self.issuer) or "?" in self.issuer or "#" in self.issuer:
            raise ValueError("issuer: expected an https URL without a query; http is allowed only on loopback")
        problems = _empty_conditions(self.claims)
        if not self.audiences or {"", TASK_AUDIENCE} & set(self.audiences):
            problems.append(f'audience: must not be empty or "{TASK_AUDIENCE}", which is reserved for task tokens')
        if not _NAME.fullmatch(self.name):
            problems.append("name: expected up to 32 lower-case letters, digits and hyphens, starting with a letter")
        if self.jwks_uri and not is_secure(self.jwks_uri):
            problems.append("jwks_uri: expected an https URL; http is allowed only on loopback")
        if self.jwks_uri and self.jwks_file:
            problems.append("jwks_file: set jwks_uri or jwks_file, not both")
        if not self.user_claim:
            problems.append("user_claim: must not be empty")
        problems += [f"login_params: {key} is set by `ffd login`" for key in self.login_params if key in FLOW_PARAMS]
        owner_claims = PUBLIC_ISSUERS.get(urlsplit(self.issuer).hostname or "")
        if owner_claims and not self.claims.keys() & owner_claims:
            problems.append(
                f"claims: anyone can get a token from this issuer; require one of {', '.join(owner_claims)}"
            )
        elif not self.client_id and not self.claims:
            problems.append(
                'claims: required for an issuer without client_id, such as a CI system, e.g. { project_id = "42" }'
            )
        _raise_if_any(problems)


class Binding(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An `[[oidc.bindings]]` entry: a role for the callers that match all of `group`, `user` and `claims`."""

    project: str  # the role also applies to the project's descendants; "*" = all projects
    role: Permission
    issuer: str = ""  # the issuer's `name`; optional if there is only one issuer
    group: str = ""  # as in the token, without the issuer's prefix
    user: str = ""  # as in the token, without the issuer's prefix
    claims: Conditions = {}

    def __post_init__(self) -> None:
        problems = _empty_conditions(self.claims)
        if not (self.group or self.user or self.claims):
            problems.append("group: set group, user or claims to say who gets the role")
        if not self.project.strip().strip("/") or ("*" in self.project and self.project != "*"):
            problems.append('project: expected a project name, or "*" for all projects')
        _raise_if_any(problems)


class OidcSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The `[oidc]` table."""

    issuers: tuple[Issuer, ...] = ()
    bindings: tuple[Binding, ...] = ()

    def __post_init__(self) -> None:
        names, urls = [entry.name for entry in self.issuers], [entry.issuer for entry in self.issuers]
        problems = []
        for index, entry in enumerate(self.issuers):
            if entry.name in names[:index]:
                problems.append(f'issuers[{index}].name: "{entry.name}" is taken; give each issuer its own name')
            if entry.issuer in urls[:index]:
                problems.append(f"issuers[{index}].issuer: listed twice; `audience` and `claims` accept lists")
        for index, binding in enumerate(self.bindings):
            if not names:
                problems.append(f"bindings[{index}]: there is no [[oidc.issuers]] entry")
            elif binding.issuer not in names and (binding.issuer or len(names) > 1):
                problems.append(f"bindings[{index}].issuer: expected the name of an issuer: {', '.join(names)}")
        _raise_if_any(problems)


def _empty_conditions(conditions: Conditions) -> list[str]:
    empty = [claim for claim, value in conditions.items() if not claim or value in ("", ())]
    return [f"claims: the condition {claim!r} needs a claim name and a value" for claim in empty]


def _raise_if_any(problems: list[str]) -> None:
    if problems:
        raise ValueError("\n".join(problems))
