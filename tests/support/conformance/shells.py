"""The shells that the artifact scripts must work with."""

from __future__ import annotations

import shutil

SHELLS = [path for path in map(shutil.which, ("dash", "bash", "busybox")) if path]


def run_shell(shell: str) -> tuple[str, ...]:
    return (shell, "sh") if shell.endswith("busybox") else (shell,)
