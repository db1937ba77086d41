"""The HTTP routes for the cluster's overview and for single sign-on, which the web interface needs."""

import msgspec

from ffd.api.http.route import PREFIX, Call, Route
from ffd.core.overview_pages import OverviewPage, RackPage


async def overview(call: Call) -> OverviewPage:
    return await call.shared("overview", lambda: call.access.engine.overview(call.access.may_use))


class RackList(msgspec.Struct):
    racks: list[RackPage]


async def racks(call: Call) -> RackList:
    return RackList(list(await call.shared("racks", lambda: call.access.engine.racks(call.access.may_use))))


class LoginProvider(msgspec.Struct):
    """An OpenID Connect provider and the public client to use with it, as in the `[[oidc.issuers]]` settings."""

    name: str
    issuer: str
    client_id: str
    client_secret: str
    scopes: tuple[str, ...]
    login_params: dict[str, str]
    token: str
    userinfo: bool
    strict: bool


class LoginProviders(msgspec.Struct):
    providers: list[LoginProvider]


async def login_providers(call: Call) -> LoginProviders:
    return LoginProviders([msgspec.convert(each, LoginProvider, from_attributes=True) for each in call.server.issuers])


OVERVIEW_ROUTES = (
    Route("GET", PREFIX + "/overview", "live", "Summarize usage, pending work and alerts", overview, OverviewPage,
          preference="shared"),
    Route("GET", PREFIX + "/racks", "live", "List the GPU nodes by rack, with each project's use", racks, RackList,
          preference="shared"),
)  # fmt: skip
PROVIDERS_ROUTE = Route(
    "GET", PREFIX + "/login/providers", "login_providers", "List the providers for single sign-on", login_providers,
    LoginProviders,
)  # fmt: skip
