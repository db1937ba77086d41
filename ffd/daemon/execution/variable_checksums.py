"""Remember checksums of a run's environment variables after its end, so that a retry can name those that differ.

A short value can be guessed from its checksum. The checksums therefore stay out of the database and of backups, in a
file that only the daemon's user can read: `<state>/variable-checksums/<workflow>`.
"""

import hmac
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from ffd.host.atomic_file import replace_file

KEPT_RUNS_COUNT = 5_000  # A daemon that starts deletes the checksums of older runs.
CHECKSUM_CHARS = 8


class Differences(NamedTuple):
    """The names of the variables that differ from those of a run's last round."""

    missing: frozenset[str] = frozenset()
    changed: frozenset[str] = frozenset()
    added: frozenset[str] = frozenset()


class Checksums(msgspec.Struct, frozen=True, omit_defaults=True):
    """The salted checksums of one set of variables."""

    salt: bytes
    by_name: dict[str, str]
    lost_names: str = ""  # the variables that a retry lacks, but the round before it had

    @classmethod
    def of(cls, variables: Mapping[str, str], salt: bytes) -> Checksums:
        return cls(salt, _checksums(salt, variables))

    def compare(self, variables: Mapping[str, str]) -> Differences:
        old = self.by_name
        new = _checksums(self.salt, variables)
        return Differences(
            missing=frozenset(old.keys() - new.keys()),
            changed=frozenset(name for name in old.keys() & new.keys() if old[name] != new[name]),
            added=frozenset(new.keys() - old.keys()),
        )


class VariableChecksums:
    """The checksums of recent runs. A file that cannot be written or read counts as missing."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def prune(self, next_workflow: int) -> None:
        """Delete the checksums of old runs, and of submissions that were never committed."""
        paths = {int(path.name): path for path in self._directory.glob("*") if path.name.isdecimal()}
        committed = sorted(workflow for workflow in paths if workflow < next_workflow)
        for workflow in paths.keys() - committed[-KEPT_RUNS_COUNT:]:
            with suppress(OSError):
                paths[workflow].unlink()

    def save(self, workflow: int, variables: Mapping[str, str], salt: bytes, lost_names: str = "") -> None:
        content = msgspec.json.encode(Checksums(salt, _checksums(salt, variables), lost_names))
        with suppress(OSError):
            self._directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(self._directory / str(workflow), content, durable=False, mode=0o600)

    def compare(self, workflow: int, variables: Mapping[str, str]) -> Differences:
        saved = self.load(workflow)
        return saved.compare(variables) if saved else Differences()

    def load(self, workflow: int) -> Checksums | None:
        try:
            return msgspec.json.decode((self._directory / str(workflow)).read_bytes(), type=Checksums)
        except OSError, msgspec.DecodeError:
            return None


def _checksums(salt: bytes, variables: Mapping[str, str]) -> dict[str, str]:
    return {
        name: hmac.digest(salt, f"{name}={value}".encode(), "sha256").hex()[:CHECKSUM_CHARS]
        for name, value in variables.items()
    }
