r"""Registers the artifacts of a task when its program has succeeded: a shell around it looks at them where they are.

    FFD_ARTIFACT_model=out/model.bin                      in the environment of an order
    FFD_ARTIFACT_model=/data/out/model.bin                what the program finds there
    FFD_ARTIFACT_model=52000 4f1c... /data/out/model.bin  added to $FFD_OUTPUT: size, sha256 and path

So a checksum costs the daemon nothing, however large the file is. In a gang rank 0 makes it. Any system and image will
do that has a shell. The checksum of a directory is what this prints in it:

    find -L . -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum

Called by `local`, `kubernetes`, and `remains`, which reads what was added. Never here: removing an artifact.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from typing import Any

import msgspec

from ffd.core.spec import ARTIFACT, SCHEME

MOST_BYTES = 64 << 10  # that are added to a file of outputs
UNKNOWN = "-"
FAULTS = {  # instead of a size: why there is no artifact
    "missing": "there is no file or directory {0}: have the task write to $FFD_ARTIFACT_{1}, or correct its `path`",
    "unset": "{0} is not set where it ran: name another `path`",
    "unread": "{0} cannot be read: the log says why",
    "broken": "there is a line break in its path, behind {0}: name another `path`",
    "passing": "{0} would go with its pod: name a `path` in a volume of the task, or in $FFD_RUN_DIR",
}
_VARIABLE = re.compile(r"\$(\w+|{\w+})", re.ASCII)
_LINE = re.compile(rb"^%s([a-z][a-z0-9_]*)=(\S+) (\S+) (.+)\n?" % ARTIFACT.encode(), re.MULTILINE)

# `place`: tell the program where an artifact is to be. `register`: add what is there now. `each`: run a command with
# all files of a place. `go_on`: write a line every `pause` seconds, so that a `timeout.idle` does not end the task.
SHELL = r"""
trap 'trap - TERM; kill -TERM $$' TERM  # as `launch.SHELL_WAITS`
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
    echo "ffd: the checksum of artifact $1 is still being made"
  done
}
register() {
  case $2 in *://*) tell "$1" - - "$2"; return ;; esac
  [ -f "$2" ] || [ -d "$2" ] || tell "$1" missing - "$2"
  [ -z "$pause" ] || { go_on "$1" & }
  size=$(each "$2" ls -lnL | total)
  [ "$size" -lt 1000000000 ] || echo "ffd: the checksum of artifact $1 is made now, of $size bytes"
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


class Registered(msgspec.Struct, frozen=True):
    """`values` by artifact. `fault`: why one is missing, which fails the task. `warning`: what is not known of one.
    `rest`: of the file, without their lines."""

    values: dict[str, dict[str, Any]]
    fault: str
    warning: str
    rest: bytes


def registering(
    command: Sequence[str], places: dict[str, str], idle_ms: int, kept: Sequence[str] | None = None
) -> tuple[str, ...]:
    """The command, in a shell that registers its artifacts (`Launch.artifacts`), if it has any. `idle_ms`: so long it
    may write nothing; 0 = for ever. `kept`: directories that outlive the task; None = all do."""
    if not places:
        return tuple(command)
    patterns = " | ".join(("*://*", *(f"{shlex.quote(folder.rstrip('/'))}/*" for folder in kept or ())))
    lines = [
        f"pause={max(idle_ms // 3_000, 1) if idle_ms else ''}",
        "kept() { :; }" if kept is None else f"kept() {{ case $1 in {patterns}) ;; *) return 1 ;; esac; }}",
        *(line for name, value in places.items() for line in _placing(name, value)),
        '[ "$FFD_RANK" = 0 ] || exec "$@"',
        '"$@" || exit',
        *(f'register {name} "${ARTIFACT}{name}"' for name in places),
    ]
    return ("/bin/sh", "-c", "\n".join((SHELL.strip(), *lines)), "sh", *command)


def _placing(name: str, value: str) -> list[str]:
    """Lines that tell where it is to be. Variables in a path have their value, and all else stands as written."""
    if SCHEME.match(value):
        return [f"place {name} {shlex.quote(value)}"]
    parts = _VARIABLE.split(value.removeprefix("./").rstrip("/") or value)
    variables = [part.strip("{}") for part in parts[1::2]]
    words = [f'"${{{part.strip("{}")}}}"' if at % 2 else shlex.quote(part) for at, part in enumerate(parts) if part]
    unset = [f"""[ "${{{variable}-}}" ] || tell {name} unset - '${variable}'""" for variable in variables]
    return [*unset, f"place {name} {''.join(words)}"]


def registered(data: bytes) -> Registered:
    """What was added to a file of outputs, or to its end."""
    values: dict[str, dict[str, Any]] = {}
    fault = warning = ""
    for found in _LINE.findall(data) if ARTIFACT.encode() in data else ():
        name, size, sha256, uri = (part.decode(errors="replace") for part in found)
        if size in FAULTS:
            fault = f"artifact {name}: {FAULTS[size].format(uri, name)}"
            continue
        about = {"size": int(size) if size.isdecimal() else UNKNOWN, "sha256": sha256}
        values[name] = {"uri": uri, **{key: value for key, value in about.items() if value != UNKNOWN}}
        if size != UNKNOWN and sha256 == UNKNOWN:
            warning = f"artifact {name} has no checksum: there is neither sha256sum nor shasum where it ran"
    return Registered(values, fault, warning, _LINE.sub(b"", data) if values or fault else data)
