"""Build the shell commands that write a task's `files` inside its pod. Their contents arrive in `FFD_FILE_<n>`.

The container's own file system is private, so a file there is simply written. A working directory on a volume is shared
with other pods and with the user. There, an existing file with different content is replaced only if both hold:

* ffd wrote it. A copy of each written file is kept in `<mount>/.ffd/written/`.
* No active attempt was given it. The core guarantees this if `workdir` names the volume (`core.workflow.path_claims`),
  but not if the image's own working directory happens to be on a volume.
"""

from __future__ import annotations

import posixpath
import shlex
from collections.abc import Sequence
from hashlib import sha256

from ffd.core.effects import Launch
from ffd.core.workflow.path_claims import volume_of
from ffd.plugins.runtime.artifacts import RECORDS_DIR, directory_patterns
from ffd.plugins.runtime.launch import Unstartable

# `share PATH CONTENT COPY HINT` writes a file on a volume. Other pods may be writing the same content at the same time,
# so `put` is atomic, and the file is written before its copy but read after it. The dot protects final newlines.
SHARE = r"""
put() (
  temp=$1.$FFD_WORKFLOW.$FFD_TASK.$FFD_ITEM.$FFD_RANK
  mkdir -p "${1%/*}" && printf %s "$2" >"$temp" && mv -f "$temp" "$1"
)
share() (
  if [ -e "$1" ] || [ -h "$1" ]; then
    written=$(cat "$3" 2>/dev/null && echo .) || written=-
    present=$(cat "$1" && echo .)
    [ "$present" != "$2." ] || return 0
    [ "$present" = "$written" ] || { echo "files: $PWD/${1#./} already exists with different content; $4" >&2; exit 1; }
  fi
  put "$1" "$2"
  [ -z "$3" ] || put "$3" "$2" 2>/dev/null || :
)
""".strip()
FOREIGN_HINT = "ffd did not write it, so delete or rename it, or use a different name in `files`"
UNTRACKED_HINT = "other pods may be using it, so set `workdir` to /ffd/home or to the absolute path on the volume"


def write_commands(launch: Launch, shared_dirs: Sequence[str]) -> list[str]:
    """Return the commands that create the task's `files`. `shared_dirs` are the mount paths of the pod's volumes."""
    if not launch.files:
        return []
    lines = [SHARE] if shared_dirs else []
    if not launch.workdir:
        lines.append('[ -w . ] || cd "$HOME"')  # In most images, only root can write to the working directory.
    for number, name in enumerate(launch.files):
        if name.startswith("/") or ".." in name.split("/") or name.endswith("/"):
            raise Unstartable(f"files: {name} must be a file path inside the working directory")
        path, content = shlex.quote(f"./{name}"), f'"$FFD_FILE_{number}"'
        command = f'mkdir -p "$(dirname {path})"; printf %s {content} > {path}'
        if copy := _copy_path(launch, name):
            command = f"share {path} {content} {shlex.quote(copy)} {shlex.quote(FOREIGN_HINT)}"
        elif shared_dirs:
            on_volume = f"{directory_patterns(shared_dirs)}) share {path} {content} '' {shlex.quote(UNTRACKED_HINT)}"
            command = f'case "${{PWD%/}}"/{shlex.quote(name)} in {on_volume} ;; *) {command} ;; esac'
        lines += [command, f"unset FFD_FILE_{number}"]
    return lines


def _copy_path(launch: Launch, name: str) -> str:
    """Return where to keep the copy of a file, or "" unless the task's `workdir` puts the file on a volume."""
    path = posixpath.normpath(posixpath.join(launch.workdir, name))
    volume = volume_of(launch, path)
    if volume is None:
        return ""
    return f"{volume.mount}/{RECORDS_DIR}/written/{sha256(path.removeprefix(volume.mount).encode()).hexdigest()}"
