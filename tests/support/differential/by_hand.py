"""Run the commands of a generated pipeline without ffd, as its author would in a terminal.

Each item gets one ordinary copy of the project, into which its inputs are copied. All of its replicas and attempts then
run in that one directory. There are no snapshots, links to checkpoints, merged shards or cached results.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

from support.differential.random_pipelines import ITEMS, SECRET_VALUE, STORAGE, UV, Pipeline, Stage


def run_by_hand(pipeline: Pipeline, root: Path, index_url: str = "", dataset: Path | None = None) -> dict[str, Any]:
    """Return the output `seen` of each stage, which is a list for a fan-out, and None if the stage fails."""
    terminal = Terminal(pipeline, Path(mkdtemp(dir=root)), index_url, dataset)
    results = {}
    for stage in pipeline.stages:
        outputs = [terminal.run_item(stage, item) for item in (ITEMS if stage.fanout else [None])]
        results[stage.name] = outputs if stage.fanout else outputs[0]
    return results


class Terminal:
    """The directories of one run by hand."""

    def __init__(self, pipeline: Pipeline, root: Path, index_url: str, dataset: Path | None) -> None:
        self.dataset = dataset
        self.pipeline = pipeline
        self.root = root
        self.index_url = index_url

    def run_item(self, stage: Stage, item: int | None) -> Any:
        cwd = self._copy_project(stage, item)
        replicas, gpus = (item if value == "item" else value for value in (stage.replicas, stage.gpus))
        output = self.root / f"{stage.name}-{item}.json"
        env = {"SHARED": "default", "FFD_OUTPUT": str(output), "FFD_GPU_COUNT": str(gpus)}
        env["FFD_CHECKPOINT_DIR"] = str(output.with_suffix(".checkpoint"))
        env["FFD_RUN_DIR"] = str(self.root / "run")
        optional = {"SETTING": stage.setting, stage.secret: stage.secret and SECRET_VALUE, "NNODES": replicas}
        env |= {name: str(value) for name, value in optional.items() if value}
        values = [*([self.pipeline.given["text"]] if stage.uses_param else []), *([str(item)] if item else [])]
        paths = [str(self._artifact(parent, None)) for parent in stage.paths] + [str(self.dataset)] * stage.has_dataset
        command = [
            self._python(stage),
            self.pipeline.program_path(stage),
            json.dumps(stage.job()).replace(f'"{STORAGE}/', f'"{self.root}{STORAGE}/'),
            *values,
            "--",
            *paths,
        ]
        for _ in range(1 if stage.checkpoint is None else 2):
            for rank in reversed(range((replicas or 1) * ((stage.launcher and gpus) or 1))):
                done = subprocess.run(command, cwd=cwd, env=env | {"RANK": str(rank)}, capture_output=True, check=False)
                assert not done.stderr, done.stderr.decode()
        return None if done.returncode else json.loads(output.read_text())["seen"]

    def _cwd(self, stage: Stage, item: int | None) -> Path:
        return self.root / f"{stage.name}-{item}" / stage.workdir

    def _artifact(self, stage: Stage, item: int | None) -> Path:
        path = stage.artifact.path
        return Path(f"{self.root}{path}") if path.startswith(STORAGE) else self._cwd(stage, item) / path

    def _copy_project(self, stage: Stage, item: int | None) -> Path:
        cwd = self._cwd(stage, item)
        cwd.mkdir(parents=True)
        files = {
            self.root / f"{stage.name}-{item}" / path: text for path, text in self.pipeline.project_files().items()
        }
        for path, text in (
            files | {cwd / path: text for path, text in self.pipeline.inline_files(stage).items()}
        ).items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        for path, parent in stage.inputs.items():
            shutil.rmtree(cwd / path, ignore_errors=True)
            for index, each in enumerate(ITEMS if parent.fanout else [None]):
                source, target = self._artifact(parent, each), cwd / path / (str(index) if parent.fanout else "")
                target.parent.mkdir(parents=True, exist_ok=True)
                if source.is_dir():  # S3 has no links, so it gets a copy of each link's target.
                    shutil.copytree(source, target, symlinks=parent.artifact.kind != "to")
                else:
                    shutil.copy(source, target)
        return cwd

    def _python(self, stage: Stage) -> str:
        python = self.root / "venv/bin/python"
        if stage.python and not python.exists():
            install = ["pip", "install", "--python", python, "--index-url", self.index_url, self.pipeline.requirement()]
            for arguments in (["venv", "--python", sys.executable, self.root / "venv"], install):
                env = {"PATH": os.environ["PATH"]}
                subprocess.run([UV, "--quiet", "--no-config", "--no-cache", *arguments], env=env, check=True)
        return str(python) if stage.python else sys.executable


def differences(actual: Any, expected: Any, where: str = "") -> list[str]:
    """Describe each place at which two results differ."""
    if isinstance(actual, list) and isinstance(expected, list):
        actual, expected = dict(enumerate(actual)), dict(enumerate(expected))
    if isinstance(actual, dict) and isinstance(expected, dict):
        keys = {**expected, **actual}
        return [line for key in keys for line in differences(actual.get(key), expected.get(key), f"{where} {key}")]
    return [] if actual == expected else [f"{where.strip()}: {actual!r} under ffd, {expected!r} by hand"]
