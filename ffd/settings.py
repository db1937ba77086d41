"""All settings and limits of the daemon, and how they are read from TOML. `config/ffd.toml` shows each, with defaults.

A plugin declares a table of its own: a frozen msgspec.Struct with a default for each field, in the entry points of the
group `ffd.settings`, under the name of the plugin. `msgspec.Meta` and `Literal` say what is allowed, and what is secret
(`secrets_of`); its `__post_init__` may refuse more, by a ValueError with a line for each fault, `setting: why`. It is
imported when the file has that table, or when somebody wants to see all of them.

Read once at start by `ffd daemon run` and by an embedded daemon; passed down as arguments; never changed afterwards.
Never here: settings of the command line (`ffd.contexts`), environment variables, anything that opens a socket.

Units end the names. A `_ms` value may also be written as a text ("30s", "1h30m", "30d"), a `_bytes` value as one
("64MiB", "4G"). Unknown keys are refused with the nearest known name, wrong values by name, all of them at once.
"""

from __future__ import annotations

import tomllib
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import msgspec

from ffd import extensions
from ffd.core.cluster.node_health import FAILURES_COUNT
from ffd.core.document.scalars import InvalidScalar, duration_ms, size_bytes
from ffd.core.policy import Policy
from ffd.core.text import did_you_mean
from ffd.errors import Refusal, WrongSettings
from ffd.limits import Limits as Limits


class Group(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Common head of all groups."""


class DaemonSettings(Group, frozen=True, kw_only=True):
    """Where the daemon keeps things, where it listens, what it runs on."""

    state_dir: str = ""  # holds everything that must survive; "" = the user's state directory
    logs_dir: str = ""  # of logs that the daemon collects: a directory that all head nodes share; "" = in state_dir
    listen: tuple[str, ...] = ()  # unix:PATH | grpc://HOST:PORT | grpcs://HOST:PORT; empty = the user's runtime socket
    http: tuple[str, ...] = ()  # http://HOST:PORT | https://HOST:PORT; empty = no HTTP
    advertise: str = ""  # what tasks and clients are told to call; "" = a unix socket of `listen`, or its first
    advertise_to_tasks: str = ""  # what tasks call, as a service name that leads to whoever leads; "" = `advertise`
    advertise_to_clients: str = ""  # where standbys send clients while this daemon leads; "" = `advertise`
    tls_cert: str = ""  # PEM file, for grpcs:// and https://
    tls_key: str = ""  # PEM file
    tls_ca: str = ""  # PEM file of the authority behind tls_cert, for tasks: images do not know one of your own
    tokens_file: str = ""  # bearer tokens and who holds them; "" = only the unix socket's own user may call
    token_keys_file: str = ""  # keys that sign the tokens of tasks, for daemons that share a store; "" = one of its own
    allowed_hosts: tuple[str, ...] = ("localhost", "127.0.0.1", "[::1]")  # names an HTTP client may ask for
    runtime: str = "local"  # local | kubernetes | virtual
    store: str = "sqlite"  # sqlite | postgres | memory
    pretend: str = ""  # NODESxGPUS:MODEL, as 16x8:H100 or 16x8:H100,4x8:A100: nodes to pretend
    lease_ttl_ms: int = 10_000  # a leader that did not renew for this long has lost
    accept_loss: bool = False  # lead although the store lost commits; command line only (--accept-loss)


class Scheduling(Policy, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How the scheduler decides. It is a core Policy, so it goes to the core as it is."""


class Retention(Group, frozen=True, kw_only=True):
    """How long ended workflows stay readable. 0 = for ever. A document's `ttl` wins."""

    success_ms: int = 30 * 86_400_000
    failure_ms: int = 90 * 86_400_000  # failed and cancelled


class LocalSettings(Group, frozen=True, kw_only=True):
    """The runtime `local`: processes of this machine."""

    slot_count: int = 0  # replicas at once on this machine; 0 = from its processors
    allow_shared_store: bool = False  # lead on a store that others share; all daemons need one machine and state_dir
    secrets_dir: str = ""  # holds a file NAME/KEY for each secret; "" = `secrets` beside the user's configuration


class Telemetry(Group, frozen=True, kw_only=True):
    """What the daemon says about itself, on stderr."""

    log_level: str = "info"  # debug | info | warning | error
    loop_lag_ms: int = 50  # a longer standstill of the event loop is logged


class Settings(Group, frozen=True, kw_only=True):
    """Everything. Each attribute is one [table] of the file, but `plugins`: the tables that plugins declare and the
    file has, by name."""

    daemon: DaemonSettings = DaemonSettings()
    limits: Limits = Limits()
    scheduling: Scheduling = Scheduling()
    retention: Retention = Retention()
    local: LocalSettings = LocalSettings()
    telemetry: Telemetry = Telemetry()
    plugins: dict[str, Any] = {}

    def of_plugin(self, name: str) -> Any:
        """The settings of a plugin: those of the file over its defaults; None when it declares none."""
        if name in self.plugins:
            return self.plugins[name]
        place = extensions.places(PLUGIN_TABLES).get(name)
        return None if place is None else _declared(name, place)()


PLUGIN_TABLES = "ffd.settings"  # the group of entry points
COMMAND_LINE_ONLY = frozenset({"daemon.accept_loss"})
MAY_BE_ZERO = frozenset(
    {
        "retention.success_ms",
        "retention.failure_ms",
        "local.slot_count",
        "limits.stop_grace_ms",
        "scheduling.reservations_count",
        "scheduling.project_reservations_count",
        "scheduling.aging_points_count",
        "scheduling.patience_ms",
        "scheduling.usage_half_life_ms",
        "scheduling.overtakes_count",
    }
)
AT_MOST = {
    "scheduling.quarantine_failures_count": FAILURES_COUNT, "scheduling.quarantine_nodes_percent": 100,
    "limits.launches_count": 10_000,  # each is a worker of its own
}  # fmt: skip
LARGEST = 1 << 50  # of any number: a petabyte, or 35,000 years; larger ones are slips, and overflow what counts on them
CHOICES = {
    "telemetry.log_level": ("debug", "info", "warning", "error"),
    "scheduling.order": ("fair", "fifo", "sjf"),
    "scheduling.preempt": ("all", "reclaim", "off"),
    "scheduling.placement": ("default", "fgd", "bestfit"),
}


OWN_TABLES = {name: kind for name, kind in get_type_hints(Settings).items() if name != "plugins"}


def load(text: str, filename: str) -> Settings:
    """Settings of a TOML text over the defaults. Refusal (invalid) lists every fault, one per line, with its name."""
    try:
        tables = tomllib.loads(text.removeprefix("\ufeff"))  # Notepad and PowerShell begin a file with it
    except tomllib.TOMLDecodeError as error:
        line = text.partition("\u00a0")[0].count("\n") + 1
        hint = f"a no-break space stands on line {line}: write a plain blank" if "\u00a0" in text else ""
        raise Refusal(f"{filename}: not TOML: {error}", field=filename, hint=hint) from None
    return build(tables, filename)


def build(tables: dict[str, Any], origin: str) -> Settings:
    """Settings of nested plain data (a parsed file) over the defaults; refusals as in `load`."""
    faults: list[str] = []
    declared = {name: place for name, place in extensions.places(PLUGIN_TABLES).items() if name not in OWN_TABLES}
    kinds: dict[str, Any] = dict(OWN_TABLES)
    kinds.update({name: _declared(name, place) for name, place in declared.items() if name in tables})
    groups: dict[str, Any] = {}
    for group, kind in kinds.items():
        values = tables.get(group, {})
        if isinstance(values, dict):
            groups[group] = _group(group, kind, values, faults)
        else:
            got = "a text" if isinstance(values, str) else _shown(values)  # it may have a password
            faults.append(f"[{group}]: expected a table, got {got}")
    known = sorted({*kinds, *declared})
    faults += [f"[{key}]: {_unknown('table', key, known)}" for key in tables if key not in groups]
    if faults:
        raise Refusal("\n".join(f"{origin}: {fault}" for fault in faults), field=origin)
    plugins = {name: groups.pop(name) for name in declared if name in groups}
    return Settings(**groups, plugins=plugins)


def all_tables(settings: Settings) -> dict[str, Any]:
    """Every table there is, those of all installed plugins too, with its settings."""
    own = {name: getattr(settings, name) for name in OWN_TABLES}
    return own | {
        name: settings.of_plugin(name) for name in sorted(extensions.places(PLUGIN_TABLES)) if name not in own
    }


def secrets_of(table: Any) -> set[str]:
    """The settings of a table that nobody is to see: fields with `msgspec.Meta(extra={"secret": True})`."""
    fields = msgspec.structs.fields(table)
    hints = get_type_hints(type(table), include_extras=True)
    notes = {field.name: getattr(hints[field.name], "__metadata__", ()) for field in fields}
    return {name for name, found in notes.items() for one in found if (getattr(one, "extra", None) or {}).get("secret")}


def _declared(name: str, place: str) -> Any:
    """The struct of a plugin's settings."""
    try:
        return extensions.load(place)
    except (ImportError, AttributeError) as error:
        hint = "install its package again, or remove it"
        raise WrongSettings(f"the settings of the plugin {name} cannot be loaded: {error}", hint=hint) from error


def _group(group: str, kind: type[Any], values: dict[str, Any], faults: list[str]) -> Any:
    hints = get_type_hints(kind, include_extras=True)
    known = {}
    for key, value in values.items():
        name = f"{group}.{key}"
        if key not in hints:
            faults.append(f"{name}: {_unknown('setting', key, hints)}")
        elif name in COMMAND_LINE_ONLY:
            faults.append(f"{name}: only for the command line (--{key.replace('_', '-')}), once and on purpose")
        elif (inner := _named_tables(hints[key], value)) is not None:
            known[key] = {child: _group(f"{name}.{child}", inner, entry, faults) for child, entry in value.items()}
        else:
            try:
                known[key] = _value(name, hints[key], value)
            except (InvalidScalar, msgspec.ValidationError) as error:
                faults.append(f"{name}: {error}")
    try:
        return kind(**known)
    except ValueError as error:  # what a plugin's struct says in its __post_init__
        faults += [f"{group}.{fault}" for fault in str(error).splitlines()]


def _named_tables(hint: Any, value: Any) -> type[Any] | None:
    """The struct of the tables [group.setting.NAME], where that is what the setting wants, and what the file has."""
    kind = get_args(hint)[1] if get_origin(hint) is dict else None
    if not isinstance(kind, type) or not issubclass(kind, msgspec.Struct) or not isinstance(value, dict):
        return None
    return kind if all(isinstance(one, dict) for one in value.values()) else None


def _value(name: str, hint: Any, value: Any) -> Any:
    """One value in its type. Wrong or msgspec.ValidationError says what was expected and what was got."""
    kind = get_args(hint)[0] if get_origin(hint) is Annotated else hint
    if kind is int and isinstance(value, str):
        if name.endswith("_ms"):
            value = duration_ms(value)
        elif name.endswith("_bytes"):
            value = size_bytes(value)
    converted = msgspec.convert(value, hint)
    least = 0 if name in MAY_BE_ZERO or name.partition(".")[0] not in OWN_TABLES else 1
    if kind is int and converted < least:
        raise InvalidScalar(f"expected {least} or more, got {converted}")
    if kind is int and converted > (most := AT_MOST.get(name, LARGEST)):
        raise InvalidScalar(f"expected {most} or less, got {converted}")
    if name in CHOICES and converted not in CHOICES[name]:
        raise InvalidScalar(f"expected one of {', '.join(CHOICES[name])}, got {_shown(converted)}")
    return converted


def _unknown(what: str, key: str, known: Any) -> str:
    hint = did_you_mean(key, known) or f"known: {', '.join(known)}"
    return f"unknown {what}; {hint}"


def _shown(value: Any) -> str:
    return msgspec.json.encode(value).decode() if isinstance(value, str | int | float | bool | list) else str(value)
