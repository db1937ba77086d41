"""Volume claims for the fake cluster. Each is a local directory, on which the cleaner pod's script really runs."""

import subprocess
from pathlib import Path
from typing import Any

from ffd.plugins.runtime.kubernetes.claim_cleaner import CLEANER, MOUNT
from support.kubernetes.fake_api import merged
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import KubernetesWorld


class FakeClaims:
    """Lets each task pod write the file `model` to its mounts of claims, and exit with the code in its $CODE."""

    def __init__(self, world: KubernetesWorld, root: Path) -> None:
        self.root = root
        self.cleaners: list[dict[str, Any]] = []
        self.fault = ""  # why cleaner pods cannot start
        self._world = world
        world.nodes.behave = self._behave
        world.api.controllers.append(self._schedule)

    def files(self) -> set[str]:
        return {str(path.relative_to(self.root)) for path in self.root.rglob("*") if not path.is_dir()}

    def _schedule(self, path: str, pod: dict[str, Any]) -> None:
        if "-cleaner-" in path and path in self._world.api.objects and not pod["spec"].get("nodeName"):
            self._world.api.change(path, merged(pod, {"spec": {"nodeName": "node-0000"}}))

    def _behave(self, pod: dict[str, Any]) -> Life:
        container = pod["spec"]["containers"][0]
        claims = {each["name"]: each.get("persistentVolumeClaim") for each in pod["spec"]["volumes"]}
        directories = [
            self.root / claims[mount["name"]]["claimName"] / mount.get("subPath", "")
            for mount in container["volumeMounts"]
            if claims[mount["name"]]
        ]
        if CLEANER in pod["metadata"]["labels"]:
            self.cleaners.append(pod)
            return Life(fault=self.fault) if self.fault else self._clean(container["command"], *directories)
        for directory in directories:
            directory.mkdir(parents=True, exist_ok=True)
            (directory / "model").write_text("weights")
        return Life(exit_code=next((int(each["value"]) for each in container["env"] if each["name"] == "CODE"), 0))

    def _clean(self, command: list[str], claim: Path) -> Life:
        argv = [str(claim) if each == MOUNT else each.replace("$$", "$") for each in command]
        argv[2] = argv[2].replace(">>/dev/termination-log", "")
        done = subprocess.run(argv, capture_output=True, text=True, cwd=self.root)
        return Life(exit_code=done.returncode, output=done.stdout)
