"""The `[cold_logs]` settings table."""

from typing import Annotated, Literal

import msgspec

from ffd.plugins.ports import is_within
from ffd.plugins.support.clickhouse import TABLE_NAME, parse_clickhouse_url


class ProjectTtl(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An entry of `[[cold_logs.projects]]`, which overrides `ttl_ms` for a project and its subprojects."""

    name: Annotated[str, msgspec.Meta(min_length=1)]
    ttl_ms: int


class ColdLogSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where task logs are kept in the long term, and for how long. `config/ffd.toml` describes each setting."""

    store: Literal["", "blobs", "clickhouse"] = ""
    interval_ms: Annotated[int, msgspec.Meta(ge=10)] = 10_000
    ttl_ms: int = 0
    projects: tuple[ProjectTtl, ...] = ()
    url: Annotated[str, msgspec.Meta(extra={"secret": True})] = ""
    table: str = "ffd_logs"
    tls_ca: str = ""
    tls_cert: str = ""
    tls_key: str = ""

    def __post_init__(self) -> None:
        problems = []
        if self.store == "clickhouse":
            try:
                parse_clickhouse_url(self.url)
            except ValueError as error:
                problems.append(f"url: {error}")
        elif self.url or self.tls_ca or self.tls_cert or self.tls_key:
            problems.append('store: must be "clickhouse" if url or a tls_ setting is set; configure S3 in [blobs]')
        elif not self.store and (self.ttl_ms or self.projects):
            problems.append('store: must be "blobs" or "clickhouse" if a TTL is set')
        if not TABLE_NAME.fullmatch(self.table):
            problems.append("table: expected a name made of letters, digits and underscores")
        if len({project.name.strip("/") for project in self.projects}) < len(self.projects):
            problems.append("projects: a project is listed twice")
        if problems:
            raise ValueError("\n".join(problems))

    @property
    def ttls_ms(self) -> list[int]:
        """All TTLs that are set."""
        return [ttl_ms for ttl_ms in (self.ttl_ms, *(project.ttl_ms for project in self.projects)) if ttl_ms]

    def ttl_of(self, project: str) -> int:
        """Return the TTL of the project's closest listed ancestor, or else the default. 0 means no TTL."""
        matches = [entry for entry in self.projects if is_within(project, f"{entry.name.strip('/')}/")]
        return max(matches, key=lambda entry: len(entry.name.strip("/"))).ttl_ms if matches else self.ttl_ms
