"""Artifact registration: a shell wrapper records each artifact's size and checksum after the task succeeds.

    FFD_ARTIFACT_model=out/model.bin                      in the launch request's environment
    FFD_ARTIFACT_model=/data/out/model.bin                in the program's environment
    FFD_ARTIFACT_model=52000 4f1c... /data/out/model.bin  appended to $FFD_OUTPUT (size, SHA-256 and path)

The wrapper runs with the task, so even large files put no load on the daemon. It works on any system or image that has
a shell. In a gang, only rank 0 registers artifacts. A directory's checksum is the output of this command, run inside
the directory:

    find -L . -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Any

import msgspec

from ffd.core.spec import ARTIFACT, SCHEME

MAX_ARTIFACT_LINES_BYTES = 64 << 10  # Maximum size of the artifact lines at the end of an output file.
UNKNOWN = "-"
# Messages for the error codes that the wrapper writes in place of an artifact's size.
ERROR_MESSAGES = {
    "missing": (
        "no regular file or directory exists at {0}; "
        "make the task write to $FFD_ARTIFACT_{1}, or correct the artifact's `path`"
    ),
    "unset": "{0} is not set in the task's environment; use a different `path`",
    "unread": "cannot read {0}; see the task's log for details",
    "broken": "the path contains a line break after {0}; use a different `path`",
    "passing": "{0} would be deleted with the pod; use a `path` in one of the task's volumes or in $FFD_RUN_DIR",
}
_VARIABLE = re.compile(r"\$(\w+|{\w+})", re.ASCII)
_LINE = re.compile(rb"^%s([a-z][a-z0-9_]*)=(\S+) (\S+) (.+)\n?" % ARTIFACT.encode(), re.MULTILINE)

# The wrapper script defines these functions:
# * `tell` appends an artifact line to $FFD_OUTPUT, and exits if the line reports an error.
# * `place` exports the artifact's absolute path for the program.
# * `each` runs a command on every file of an artifact.
# * `go_on` prints a line every `pause` seconds, so that `timeout.idle` does not expire during a slow checksum.
# * `register` records the artifact's size and checksum.
SHELL = r"""
trap 'trap - TERM; kill -TERM $$' TERM  # same trap as `launch.SHELL_WAITS`
newline='
'
tell() {
  printf '\nFFD_ARTIFACT_%s=%s %s %s\n' "$@" >>"$FFD_OUTPUT" || exit 1
  case $2 in [a-z]*) exit 1 ;; esac
}
place() {
  case $2 in /* | *://*) set -- "$1" "$2" ;; *) set -- "$1" "$PWD/$2" ;; esac
  case $2 in *"$newline"*) tell "$1" broken - "${2%%"$newline"*}" ;; esac
  kept "$2" || tell "$1" passing - "$2"
  export "FFD_ARTIFACT_$1=$2"
}
total() {
  bytes=0
  while read -r mode links user group size rest; do
    case $size in '' | *[!0-9]*) ;; *) bytes=$((bytes + size)) ;; esac
  done
  echo "$bytes"
}
each() {
  at=$1
  shift
  if [ -d "$at" ]; then cd "$at" && find -L . -type f -exec "$@" {} +; else "$@" "$at"; fi
}
go_on() {
  trap 'kill $! 2>/dev/null; exit 0' TERM
  while sleep "$pause" & wait $! && kill -0 $$ 2>/dev/null; do
    echo "ffd: still computing the checksum of artifact $1"
  done
}
register() {
  case $2 in *://*) tell "$1" - - "$2"; return ;; esac
  [ -f "$2" ] || [ -d "$2" ] || tell "$1" missing - "$2"
  [ -z "$pause" ] || { go_on "$1" & }
  size=$(each "$2" ls -lnL | total)
  [ "$size" -lt 1000000000 ] || echo "ffd: computing the checksum of artifact $1 ($size bytes)"
  if [ -f "$2" ]; then
    sum=$($sha <"$2")
  else
    sum=$({ { each "$2" $sha || echo failed >&4; } | LC_ALL=C sort | $sha; } 4>&1)
  fi
  [ -z "$pause" ] || kill $!
  case $sum in '' | *failed*) tell "$1" unread - "$2" ;; esac
  tell "$1" "$size" "${sum%% *}" "$2"
}
sha='echo -'
if command -v sha256sum; then sha=sha256sum; elif command -v shasum; then sha='shasum -a 256'; fi >/dev/null
"""


class ParsedArtifacts(msgspec.Struct, frozen=True):
    """The artifacts parsed from a task's output file.

    Attributes:
        values: The URI, size and checksum of each artifact, by name.
        fault: The reason why an artifact could not be registered. This error fails the task.
        warning: A message about missing metadata, such as a checksum that could not be computed.
        rest: The file's contents without the artifact lines.
    """

    values: dict[str, dict[str, Any]]
    fault: str
    warning: str
    rest: bytes


def wrap_with_artifacts(
    command: Sequence[str], places: dict[str, str], idle_ms: int, kept: Sequence[str] | None = None
) -> tuple[str, ...]:
    """Wrap a command in a shell script that registers its artifacts. Return it unchanged if there are none.

    Args:
        command: The task's program and arguments.
        places: The path or URI of each artifact by name, from `Launch.artifacts`.
        idle_ms: The task's idle timeout, or 0 if it has none. The script prints progress lines during a slow checksum,
            so that this timeout does not expire.
        kept: The directories that persist after the task ends, or None if all directories do. An artifact path outside
            them fails the task.
    """
    if not places:
        return tuple(command)
    patterns = " | ".join(("*://*", *(f"{shlex.quote(directory.rstrip('/'))}/*" for directory in kept or ())))
    lines = [
        f"pause={max(idle_ms // 3_000, 1) if idle_ms else ''}",
        "kept() { :; }" if kept is None else f"kept() {{ case $1 in {patterns}) ;; *) return 1 ;; esac; }}",
        *(line for name, value in places.items() for line in _export_lines(name, value)),
        '[ "$FFD_RANK" = 0 ] || exec "$@"',
        '"$@" || exit',
        *(f'register {name} "${ARTIFACT}{name}"' for name in places),
    ]
    return ("/bin/sh", "-c", "\n".join((SHELL.strip(), *lines)), "sh", *command)


def _export_lines(name: str, value: str) -> list[str]:
    """Return the shell lines that export the path of the artifact `name` as `FFD_ARTIFACT_<name>`.

    `value` is the declared path or URI. The shell expands variables in a path, such as `$FFD_RUN_DIR`. All other text
    is quoted.
    """
    if SCHEME.match(value):
        return [f"place {name} {shlex.quote(value)}"]
    parts = _VARIABLE.split(value.removeprefix("./").rstrip("/") or value)
    variables = [part.strip("{}") for part in parts[1::2]]
    words = [
        f'"${{{part.strip("{}")}}}"' if index % 2 else shlex.quote(part) for index, part in enumerate(parts) if part
    ]
    unset = [f"""[ "${{{variable}-}}" ] || tell {name} unset - '${variable}'""" for variable in variables]
    return [*unset, f"place {name} {''.join(words)}"]


def parse_artifacts(data: bytes) -> ParsedArtifacts:
    """Parse the artifact lines in an output file. `data` may be the whole file or only its end."""
    values: dict[str, dict[str, Any]] = {}
    error = warning = ""
    for fields in _LINE.findall(data) if ARTIFACT.encode() in data else ():
        name, size, sha256, uri = (part.decode(errors="replace") for part in fields)
        if size in ERROR_MESSAGES:
            error = f"artifact {name}: {ERROR_MESSAGES[size].format(uri, name)}"
            continue
        metadata = {"size": int(size) if size.isdecimal() else UNKNOWN, "sha256": sha256}
        values[name] = {"uri": uri, **{key: value for key, value in metadata.items() if value != UNKNOWN}}
        if size != UNKNOWN and sha256 == UNKNOWN:
            warning = f"artifact {name} has no checksum because neither sha256sum nor shasum is on the task's PATH"
    return ParsedArtifacts(values, error, warning, _LINE.sub(b"", data) if values or error else data)
