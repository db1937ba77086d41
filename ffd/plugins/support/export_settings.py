"""The `[export]` settings table. It has its own module so that reading settings imports no client library."""

import base64
import re
from collections.abc import Iterator
from typing import Annotated, Literal, NamedTuple

import msgspec

from ffd.core.text import did_you_mean
from ffd.plugins.support.server_url import ServerUrl, parse_url
from ffd.views.public_events import FORMS

Secret = msgspec.Meta(extra={"secret": True})
MAX_SINKS = 64
MIN_KEY_BYTES = 24  # the shortest signing key that Standard Webhooks allows
SINK_NAME = re.compile(r"[A-Za-z0-9][\w.-]{0,62}", re.ASCII)
HEADER_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
PROJECT_SCOPE = re.compile(r"[^\s/*]+(/[^\s/*]+)*/?")
NOTICES_KIND = "user-notices"
MAIL_DOMAIN = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63}){0,10}", re.ASCII)
MAIL_ADDRESS = re.compile(rf"(?=.{{,254}}$)[\w+'-]+(\.[\w+'-]+)*@{MAIL_DOMAIN.pattern}", re.ASCII)
STATES = ("succeeded", "failed", "cancelled", "skipped")
PUBLIC_FORMS = {form.type: form for form in FORMS.values() if form is not None}


class Kind(NamedTuple):
    """The rules for the settings of a built-in kind of sink. `NOTICES_KIND` sends users mail or Slack messages.

    Attributes:
        schemes: The URL scheme without TLS, and then those with TLS.
        options: The settings in `OPTIONS` that apply to this kind. All other settings apply to every kind.
        topic: The pattern of a valid topic.
        has_many_hosts: Whether the URL may list several servers.
        path: The pattern of a valid path and query in the URL.
    """

    schemes: tuple[str, ...]
    options: tuple[str, ...]
    topic: str = ""
    has_many_hosts: bool = False
    path: str = "/?"


KINDS = {
    "kafka": Kind(("kafka", "kafkas"), ("topic", "types", "sasl_mechanism"), r"[\w.-]{1,249}", has_many_hosts=True),
    "nats": Kind(("nats", "tls"), ("topic", "types"), r"[\w-]+(\.[\w-]+)*", has_many_hosts=True),
    "redis": Kind(("redis", "rediss"), ("topic", "types"), r"\S{1,256}", path=r"/?\d{0,5}"),
    "clickhouse": Kind(("http", "https"), ("topic", "types"), r"[A-Za-z_]\w{0,127}", path=r"/?[^/?]*"),
    "webhook": Kind(("http", "https"), ("types", "format", "key", "headers", "proxy"), path=".*"),
    "otlp": Kind(("http", "https"), ("headers", "proxy"), path=".*"),
    NOTICES_KIND: Kind(
        ("smtp", "smtp+starttls", "smtps", "https"), ("sender", "domain", "addresses", "details", "proxy")
    ),
}
OPTIONS = sorted({option for kind in KINDS.values() for option in kind.options})


class SinkSettings(msgspec.Struct, frozen=True, kw_only=True):
    """One `[[export.sinks]]` table."""

    name: str  # identifies the sink's cursor
    kind: str  # a key of KINDS, or the name of a plugin
    url: Annotated[str, Secret] = ""  # includes the credentials
    url_file: str = ""  # a file that contains only the URL; it is read again for each new connection
    topic: str = ""  # the Kafka topic, NATS subject, Redis stream or ClickHouse table; "" = the kind's default
    projects: tuple[str, ...] = ()  # `research` is one project, `research/` includes its sub-projects; empty = all
    types: tuple[str, ...] = ()  # such as `workflow.ended`, `workflow.ended:failed` or `node.*`; empty = all
    format: Literal["json", "slack"] = "json"
    key: Annotated[str, Secret] = ""  # `whsec_...` keys that sign webhooks, separated by spaces
    headers: Annotated[dict[str, str], Secret] = {}  # additional HTTP headers
    sasl_mechanism: Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] = "PLAIN"
    tls_ca: str = ""  # PEM file of the CA that signed the server's certificate; "" = the system's CAs
    tls_cert: str = ""  # PEM file of a client certificate
    tls_key: str = ""  # PEM file of its key; "" = the key is in tls_cert
    proxy: Annotated[str, Secret] = ""  # the URL of an HTTP proxy, with any credentials; "" = connect directly
    sender: str = ""  # the From address of notices
    domain: str = ""  # a user without another address gets notices at NAME@DOMAIN
    addresses: dict[str, str] = {}  # the address for each user's notices; it overrides the one from single sign-on
    details: bool = True  # whether notices have a run's cause, log lines and metrics, besides its state and link

    def __post_init__(self) -> None:
        if problems := [*self._general_problems(), *self._kind_problems()]:
            raise ValueError("\n".join(problems))

    def __repr__(self) -> str:
        return f"SinkSettings(name={self.name!r}, kind={self.kind!r})"

    @property
    def server(self) -> ServerUrl:
        return parse_url(self.url, KINDS[self.kind].schemes if self.kind in KINDS else ())

    @property
    def proxy_server(self) -> ServerUrl | None:
        return parse_url(self.proxy, ("http",)) if self.proxy else None

    @property
    def uses_tls(self) -> bool:
        """Whether the URL of a built-in kind of sink asks for TLS."""
        return self.server.scheme in KINDS[self.kind].schemes[1:]

    def address_of(self, user: str, verified_email: str) -> str:
        """Return the address for a user's notices, or "". A name from single sign-on has a colon, so it makes none."""
        address = self.addresses.get(user) or verified_email or f"{user}@{self.domain}"
        return address if MAIL_ADDRESS.fullmatch(address) else ""

    def signing_keys(self) -> list[bytes]:
        """Decode the webhook signing keys. Raises ValueError."""
        return [base64.b64decode(key.removeprefix("whsec_"), validate=True) for key in self.key.split()]

    def secrets(self) -> list[str]:
        """Return the strings that must not appear in messages."""
        words = [word for value in self.headers.values() for word in value.split()[-1:]]  # without `Bearer`
        proxy_secrets = self.proxy_server.secrets() if self.proxy_server else []
        return [*(self.server.secrets() if self.url else ()), *self.key.split(), *words, *proxy_secrets]

    def _general_problems(self) -> Iterator[str]:
        if not SINK_NAME.fullmatch(self.name):
            yield "name: expected up to 63 letters, digits, dots, dashes and underscores"
        if not SINK_NAME.fullmatch(self.kind):
            yield f"kind: expected one of {', '.join(KINDS)}, or the name of a plugin"
        if bool(self.url) == bool(self.url_file):
            yield "url: set either url or url_file"
        if self.tls_key and not self.tls_cert:
            yield "tls_key: also set tls_cert"
        for project in self.projects:
            if not PROJECT_SCOPE.fullmatch(project):
                yield f"projects: invalid project {project!r}; write `research/` to include sub-projects"
        for pattern in self.types:
            try:
                parse_type_pattern(pattern)
            except ValueError as error:
                yield f"types: {error}"
        if not all(HEADER_NAME.fullmatch(name) and value.isprintable() for name, value in self.headers.items()):
            yield "headers: a name or value contains a character that HTTP does not allow"
        try:
            are_keys_valid = all(len(key) >= MIN_KEY_BYTES for key in self.signing_keys())
        except ValueError:
            are_keys_valid = False
        if not are_keys_valid:
            yield f"key: expected whsec_ and {MIN_KEY_BYTES} or more bytes in base64; use `openssl rand -base64 32`"
        try:
            proxy = self.proxy_server
        except ValueError as error:
            yield f"proxy: {error}"
        else:
            if proxy and (len(proxy.hosts) > 1 or proxy.path.strip("/") or proxy.query):
                yield "proxy: expected a single host without a path or query, as in http://proxy.example.com:3128"

    def _kind_problems(self) -> Iterator[str]:
        try:
            server = self.server if self.url else None
        except ValueError as error:
            server = None
            yield f"url: {error}"
        kind = KINDS.get(self.kind)
        if kind is None:
            return
        for field in msgspec.structs.fields(self):
            is_set = getattr(self, field.name) not in (field.default, {})
            if is_set and field.name in OPTIONS and field.name not in kind.options:
                yield f"{field.name}: does not apply to a sink of the kind {self.kind}"
        if self.topic and kind.topic and not re.fullmatch(kind.topic, self.topic, re.ASCII):
            yield f"topic: {self.topic!r} is not a valid name for {self.kind}"
        if self.kind == NOTICES_KIND:
            yield from self._notice_problems(server)
        if server is None:
            return
        if len(server.hosts) > 1 and not kind.has_many_hosts:
            yield "url: expected a single host"
        if not re.fullmatch(kind.path, server.path + (server.query and f"?{server.query}")):
            yield f"url: unexpected path or query for {self.kind}"
        if (self.tls_ca or self.tls_cert) and not self.uses_tls:
            yield f"url: must start with {kind.schemes[1]}:// if tls_ca or tls_cert is set"

    def _notice_problems(self, server: ServerUrl | None) -> Iterator[str]:
        is_mail = server is not None and server.scheme != "https"
        if (is_mail or self.sender) and not MAIL_ADDRESS.fullmatch(self.sender):
            yield "sender: expected an address without a name, such as ffd@example.com"
        if self.domain and not MAIL_DOMAIN.fullmatch(self.domain):
            yield "domain: expected the part of an address after the @, such as example.com"
        for user, address in self.addresses.items():
            if not MAIL_ADDRESS.fullmatch(address):
                yield f"addresses: expected one address without a name for {user!r}, such as ana@example.com"
        if server is None:
            return
        if server.scheme == "smtp" and (server.user or server.password):
            yield "url: a login needs smtp+starttls:// or smtps://, so that the password is encrypted"
        if is_mail and bool(server.user) != bool(server.password):
            yield "url: a login needs a user and a password, as in smtp+starttls://USER:PASSWORD@HOST"
        if is_mail and not (server.user + server.password).isascii():
            yield "url: the user and the password must be ASCII"
        if is_mail and self.proxy:
            yield "proxy: applies only to Slack, not to a mail server"
        if not is_mail and not (server.user or server.password):
            yield "url: Slack needs a bot's token, as in https://BOT_TOKEN@slack.com"


class ExportSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The `[export]` table."""

    # How much longer than usual retention keeps workflows while a sink has not received their events.
    retention_wait_ms: Annotated[int, msgspec.Meta(ge=60_000)] = 7 * 86_400_000
    sinks: tuple[SinkSettings, ...] = ()

    def __post_init__(self) -> None:
        names = [sink.name for sink in self.sinks]
        if len(names) > MAX_SINKS:
            raise ValueError(f"sinks: there are {len(names)} sinks, but the limit is {MAX_SINKS}")
        if repeated := sorted({name for name in names if names.count(name) > 1}):
            raise ValueError(f"sinks: more than one sink is named {repeated[0]}")


def parse_type_pattern(pattern: str) -> tuple[list[str], str]:
    """Return the event types that an entry of `types` selects, and the state that it requires, or "".

    For example, `task.ended:failed` gives `(["task.ended"], "failed")`. Raises ValueError if it selects nothing.
    """
    name, colon, state = pattern.partition(":")
    types = [each for each in PUBLIC_FORMS if name in (each, f"{each.partition('.')[0]}.*")]
    if not types:
        subject, _, verb = name.partition(".")
        if verb in STATES and f"{subject}.ended" in PUBLIC_FORMS:
            hint = f"did you mean {subject}.ended:{verb}?"
        else:
            hint = did_you_mean(name, PUBLIC_FORMS) or "see the event reference"
        raise ValueError(f"unknown event type {name!r}; {hint}")
    if colon:
        types = [each for each in types if "state" in PUBLIC_FORMS[each].data]
        if not types:
            raise ValueError(f"{name} events have no state")
        if state not in STATES:
            raise ValueError(f"unknown state {state!r}; expected one of {', '.join(STATES)}")
    return types, state
