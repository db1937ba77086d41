"""Write the `files` of tasks that share a working directory, by the rules of `local.files.inline_files`.

The daemon does this and not the workers, because replicas on different nodes may have to take turns with one path.
"""

import os
from collections.abc import Sequence

import msgspec

from ffd.core.effects import Launch
from ffd.plugins.runtime.local.files.directories import files_of_all_roles
from ffd.plugins.runtime.local.files.inline_files import FileInUse, SharedFiles
from ffd.plugins.runtime.local.prepare import replica_path
from ffd.plugins.runtime.slurm.protocol import Key


class InlineFiles:
    def __init__(self, runs_dir: str) -> None:
        self._root = runs_dir
        self._shared = SharedFiles(runs_dir)
        self._workflows: set[int] = set()  # those that may have been given files, to spare the others the file system

    def provide(self, launch: Launch, keys: Sequence[Key]) -> None:
        """Write and reserve the files of all these replicas, or of none. The errors are those of `SharedFiles`."""
        is_private = launch.staging is not None and launch.staging.is_private
        if is_private or not (launch.base_dir or launch.workdir.startswith("/")):
            return
        files = files_of_all_roles(launch) if launch.roles else launch.files
        cwd = os.path.join(launch.base_dir, launch.workdir)
        if not files or not os.path.isdir(cwd):  # the worker reports a missing directory
            return
        self._workflows.add(launch.attempt.workflow)
        with_files = msgspec.structs.replace(launch, files=files)
        try:
            for key in keys:
                prefix = replica_path(self._root, *key)
                os.makedirs(os.path.dirname(prefix), mode=0o700, exist_ok=True)
                self._shared.provide(with_files, prefix, cwd)
        except BaseException:
            for key in keys:
                self._shared.release(replica_path(self._root, *key))
            raise

    def restore(self, key: Key) -> None:
        self._workflows.add(key[0].workflow)
        self._shared.restore(replica_path(self._root, *key))

    def release(self, key: Key) -> bool:
        """End a replica's use of its files, and return whether any of them is now unused."""
        if key[0].workflow not in self._workflows:
            return False
        self._shared.record_exit(key[0].workflow)
        return self._shared.release(replica_path(self._root, *key))

    def is_blocked(self, wait: FileInUse) -> bool:
        return self._shared.is_still_blocked(wait)

    def explain(self, wait: FileInUse) -> str:
        return self._shared.explain(wait)
