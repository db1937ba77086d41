"""Generate random pipelines whose tasks have private directories, for comparison with `by_hand`.

    pipeline = random_pipeline(Random(seed), Features())
    pipeline.edit(rng)  # change a param, a stage, a source file or a package version

`random_workflows` covers graphs, sub-workflows and shared directories. This module covers the fields that decide what a
program finds in its directory and environment. The code snapshot, `inputs`, `files`, `checkpoint.path` and artifacts
take their paths from one small tree, so the paths are often equal or nested.
"""

import json
import shlex
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from support.differential.random_workflows import MAIN_FILE

PROGRAM_FILE, PROGRAM = "program.py", Path(__file__).with_name("pipeline_program.py").read_text()
DIRECTORIES = ("out", "out/sub", "out/sub/deep", "data", "new")
FILE_NAMES = ("step", "gone", "model")
WORKDIR = "work"
TEXTS = ("plain", "two words", "$HOME $(id) $$", "it's \"quoted\"", "back\\slash é")  # fmt: skip
SECRET, SECRET_VALUE = "service/API_KEY", "not-a-real-key"
# The program reports the checksum of the first variable, and the value of the second.
SECRETS = {"API_KEY": SECRET, "ACCOUNT": {"name": SECRET, "confidential": False}}
PACKAGE, PACKAGE_VERSIONS = "tinylib", ("1.0", "2.0")
ITEMS = (1, 2)
FAILED_CODE = 3  # the exit code that is not retried
EXCLUDED, INCLUDED = "notes.txt", ".env.example"  # ffd would send the first by default, but not the second
EDIT_KINDS = ("param", "stage", "source", "package")
UV = str(Path(sys.executable).with_name("uv"))
# Every task can write below the first path. Those that ask for it get the second, which is read-only.
STORAGE, DATASET = "/shared", "/dataset"
# Stand-ins for the launchers. They start the processes in the order that `by_hand` uses, so that rank 0 comes last.
LAUNCHERS = {
    "torchrun": """#!/bin/sh
for n in $(seq $((PET_NPROC_PER_NODE - 1)) -1 0); do
  RANK=$((PET_NODE_RANK * PET_NPROC_PER_NODE + n)) LOCAL_RANK=$n python3 "$@" || exit
done""",
    "mpirun": """#!/bin/sh
count=$2; shift 2; [ "$1" != --host ] || shift 2
for n in $(seq $((count - 1)) -1 0); do OMPI_COMM_WORLD_RANK=$n OMPI_COMM_WORLD_LOCAL_RANK=$n "$@" || exit; done""",
}
PYPROJECT = """[project]
name = "app"
version = "1"
requires-python = ">=3.9"
optional-dependencies = {{more = ["{requirement}"]}}
[[tool.uv.index]]
url = "{index_url}"
default = true
"""


def write_launchers(directory: Path) -> None:
    directory.mkdir(parents=True)
    for name, script in LAUNCHERS.items():
        (directory / name).write_text(script)
        (directory / name).chmod(0o755)


@cache
def _uv_project(requirement: str, index_url: str) -> dict[str, str]:
    with TemporaryDirectory() as directory:
        Path(directory, "pyproject.toml").write_text(PYPROJECT.format(requirement=requirement, index_url=index_url))
        subprocess.run([UV, "lock", "-qn", "--offline", "--python", sys.executable], cwd=directory, env={}, check=True)
        return {name: Path(directory, name).read_text() for name in ("pyproject.toml", "uv.lock")}


@dataclass(frozen=True)
class Features:
    """What the daemon under test supports.

    Attributes:
        is_local: Whether tasks share a file system, and start in an empty directory if they have no `code`.
        run_dir: Whether checkpoints may be in $FFD_RUN_DIR, where a task that `retry --with` changes still finds them.
        python: Whether the daemon has a package index with `PACKAGE`.
        s3: The variables with which tasks reach an S3 server, or None.
        bucket: The URI below which artifacts may be written, which is different for each pipeline.
        index_url: The URL of the package index, for uv.lock.
        image: The image that every task must name, or "".
        claim: The volume claim, or "". Its directory `dataset` has `LAUNCHERS`, which are otherwise on the PATH.
        sub_path: The directory of the claim for `STORAGE`, which is different for each pipeline.
    """

    is_local: bool = True
    python: bool = True
    s3: dict[str, str] | None = None
    bucket: str = ""
    index_url: str = ""
    image: str = ""
    claim: str = ""
    sub_path: str = ""
    run_dir: bool = False


class Artifact(NamedTuple):
    """A stage's artifact. `kind` is "store", "to" or "path"."""

    path: str
    is_file: bool
    kind: str


@dataclass
class Stage:
    """A task that runs `pipeline_program`.

    Attributes:
        form: The field that starts the program: "run", "command" or "call".
        inputs: The upstream stage whose artifact is fetched to each path.
        paths: The upstream stages whose artifacts are read where they are.
        checkpoint: Its `checkpoint.path`, "" for the managed directory, or None. The first attempt saves and fails.
        secret: "", or the variable in `SECRETS` that it receives.
        fanout: "", or the field that runs the stage for each of `ITEMS`.
        replicas: The size of the gang, "item" if that is the item's value, or 0 for no gang.
        gpus: The GPUs of each replica, or "item".
        has_leader: Whether the gang succeeds when rank 0 does.
        launcher: "", "torchrun" or "mpi", which start a process for each GPU.
        python: "", or where the requirements are: "list", "file" or "project".
        has_dataset: Whether it mounts and reads `DATASET`.
        exit_code: `FAILED_CODE` if the stage fails for good, or 0.
    """

    name: str
    form: str = "run"
    version: int = 1
    workdir: str = ""
    files: dict[str, str] = field(default_factory=dict)
    inputs: dict[str, Stage] = field(default_factory=dict)
    paths: list[Stage] = field(default_factory=list)
    checkpoint: str | None = None
    artifact: Artifact | None = None
    deletes: list[str] = field(default_factory=list)
    setting: str = ""
    uses_param: bool = False
    secret: str = ""
    fanout: str = ""
    replicas: int | str = 0
    gpus: int | str = 0
    has_leader: bool = False
    launcher: str = ""
    python: str = ""
    uses_system_packages: bool = False
    has_dataset: bool = False
    cache: bool = False
    exit_code: int = 0
    allow_failure: bool = False

    @property
    def has_score(self) -> bool:
        """Whether the output `score` is read from the log, which is the case for about a quarter of the stages."""
        return self.uses_param and bool(self.setting)

    def job(self) -> dict[str, Any]:
        """Return the program's instructions."""
        directories = [self.artifact.path] if self.artifact and not self.artifact.is_file else []
        return {
            "name": self.name,
            "version": self.version,
            "checkpoint": self.checkpoint,
            "exit_code": self.exit_code,
            "writes": [f"{path}/model" for path in directories] or ([self.artifact.path] if self.artifact else []),
            "links": [f"{path}/latest" for path in directories],
            "deletes": self.deletes,
            "shard_directories": [] if self.has_leader else directories,
        }


@dataclass
class Pipeline:
    """A workflow with its project. It has the same interface as `random_workflows.Project`.

    Attributes:
        code: The directory that is sent as `code`, or "" if the workflow has none.
        sources: The project's files, by their path in that directory.
        package: The version of `PACKAGE` that the project requires.
    """

    features: Features
    code: str
    sources: dict[str, str]
    stages: list[Stage] = field(default_factory=list)
    given: dict[str, Any] = field(default_factory=lambda: {"text": TEXTS[0]})
    package: str = PACKAGE_VERSIONS[0]

    def requirement(self) -> str:
        return f"{PACKAGE}=={self.package}"

    def project_files(self) -> dict[str, str]:
        """Return the files that every task must find."""
        own = {PROGRAM_FILE: PROGRAM, "requirements.txt": self.requirement(), INCLUDED: "included"}
        if any(stage.python == "project" for stage in self.stages):
            own |= _uv_project(self.requirement(), self.features.index_url)
        return self.sources | own if self.code else {}

    def inline_files(self, stage: Stage) -> dict[str, str]:
        return stage.files | ({} if self.code else {PROGRAM_FILE: PROGRAM})

    def program_path(self, stage: Stage) -> str:
        return f"../{PROGRAM_FILE}" if stage.workdir and self.code else PROGRAM_FILE

    def document(self) -> dict[str, Any]:
        document = {
            "name": "pipeline",
            "params": {"text": {"type": "string"}},
            "fail_fast": False,
            "defaults": {"env": {"SHARED": "default", **(self.features.s3 or {})}, "outputs": {"seen": "json"}},
            "tasks": {stage.name: _task_fields(stage, self) for stage in self.stages},
        }
        if self.features.claim:
            document["storage"] = {"claim": self.features.claim, "mount": STORAGE, "sub_path": self.features.sub_path}
        code = {"path": self.code, "exclude": [EXCLUDED], "include": [INCLUDED, *self._checkpoint_seeds()]}
        return document | ({"code": code} if self.code else {})

    def _checkpoint_seeds(self) -> list[str]:
        """Return patterns for the sources in checkpoint directories, which a snapshot has only if they are included."""
        directories = tuple(f"{Path(stage.workdir, stage.checkpoint)}/" for stage in self.stages if stage.checkpoint)
        return [f"/{path}" for path in sorted(self.sources) if path.startswith(directories)]

    def documents(self) -> dict[str, str]:
        return {MAIN_FILE: json.dumps(self.document(), indent=1)}

    def write(self, directory: Path) -> None:
        files = {f"{self.code or '.'}/{path}": text for path, text in (self.project_files() | {EXCLUDED: "x"}).items()}
        for path, text in (files | self.documents()).items():
            (directory / path).parent.mkdir(parents=True, exist_ok=True)
            (directory / path).write_text(text)

    def edit(self, rng: Random, kinds: Sequence[str] = EDIT_KINDS) -> None:
        kind = rng.choice(kinds)
        if kind == "param":
            self.given["text"] = rng.choice(TEXTS)
        elif kind == "stage":
            rng.choice(self.stages).version += 1
        elif kind == "source":
            self.sources[rng.choice(sorted(self.sources))] = f"# edit {rng.randrange(100)}"
        else:
            self.package = rng.choice(PACKAGE_VERSIONS)


# ----------------------------------------------------------------------------------------------------------- generation


def random_pipeline(rng: Random, features: Features) -> Pipeline:
    """Generate a pipeline that succeeds. Its last stage reads every artifact."""
    paths = [f"{top}{path}/{name}" for top in ("", f"{WORKDIR}/") for path in DIRECTORIES[:-1] for name in FILE_NAMES]
    sources = {path: f"source {path}" for path in paths if rng.random() < 0.4} | {"conf.txt": "conf"}
    if rng.random() < 0.3:  # a package with a module that is named like one of the standard library
        sources |= {"src/__init__.py": "", "src/json.py": ""}
    pipeline = Pipeline(features, rng.choice([".", ".", "app", "" if features.is_local else "."]), sources)
    pipeline.given["text"] = rng.choice(TEXTS)
    for index in range(rng.randint(2, 3)):
        pipeline.stages.append(_random_stage(rng, f"s{index}", pipeline))
    if rng.random() < 0.2:
        pipeline.stages.append(Stage("optional", exit_code=FAILED_CODE, allow_failure=True))
    last = Stage("last", cache=True)
    for stage in (stage for stage in pipeline.stages if stage.artifact):
        if stage.artifact.kind == "path":
            last.paths.append(stage)
        else:
            last.inputs[f"got/{stage.name}"] = stage
    pipeline.stages.append(last)
    return pipeline


def _random_stage(rng: Random, name: str, pipeline: Pipeline) -> Stage:
    def maybe(probability: float, choices: Sequence[Any], default: Any = "") -> Any:
        return rng.choice(choices) if rng.random() < probability else default

    def random_path(is_file: bool) -> str:
        return rng.choice(DIRECTORIES) + (f"/{rng.choice(FILE_NAMES)}" if is_file else "")

    features = pipeline.features
    stage = Stage(name, rng.choice(["run", "command", "call"]), workdir=maybe(0.3, [WORKDIR]), cache=rng.random() < 0.7)
    stage.setting, stage.uses_param, stage.secret = maybe(0.5, TEXTS), rng.random() < 0.5, maybe(0.3, list(SECRETS))
    stage.checkpoint = maybe(0.6, [*DIRECTORIES, *DIRECTORIES[:2], ""], None)
    stage.fanout = maybe(0.25, ["foreach", "matrix"])
    if features.run_dir and stage.checkpoint is None and stage.setting and not stage.fanout:
        stage.checkpoint = f"$FFD_RUN_DIR/{name}"
    per_item = ["item", "item"] if stage.fanout else []
    stage.replicas, stage.gpus = maybe(0.4, [2, 2, 3, *per_item], 0), maybe(0.4, [1, 2, *per_item], 0)
    stage.has_leader = bool(stage.replicas) and rng.random() < 0.2
    launchers = ["torchrun", "mpi"] if features.is_local else ["torchrun"] * bool(features.claim)
    stage.launcher = maybe(0.5 * bool(stage.replicas and launchers), launchers)
    stage.has_dataset = bool(features.claim) and (bool(stage.launcher) or rng.random() < 0.5)
    stage.python = maybe(0.2 * features.python, ["list", "file", "project"] if pipeline.code else ["list"])
    stage.uses_system_packages = bool(stage.python) and rng.random() < 0.2
    for _ in range(rng.randint(0, 2)):
        stage.files[random_path(is_file=True)] = rng.choice(TEXTS)
    for parent in (parent for parent in pipeline.stages if rng.random() < 0.8):
        path = random_path(parent.artifact.is_file and not parent.fanout)
        if parent.artifact.kind == "path":
            stage.paths.append(parent)
        elif not any(_overlap(path, other) for other in (*stage.files, *stage.inputs)):
            stage.inputs[path] = parent
    # A plain path is in one replica's directory, and a list of paths cannot be passed as one argument.
    has_one_directory = features.is_local and not stage.replicas and not stage.fanout
    kinds = ["store", "store", *["to", "to"] * bool(features.s3), *["path"] * has_one_directory]
    is_file = rng.random() < 0.25
    stage.artifact = Artifact(
        random_path(True) if is_file else rng.choice([*DIRECTORIES, "."]), is_file, rng.choice(kinds)
    )
    if features.claim and not stage.fanout and rng.random() < 0.4:
        stage.artifact = Artifact(f"{STORAGE}/{name}/{random_path(is_file)}", is_file, "path")
    stage.deletes = [] if is_file or rng.random() < 0.5 else [f"{stage.artifact.path}/gone"]
    return stage


def _overlap(first: str, second: str) -> bool:
    return f"{first}/".startswith(f"{second}/") or f"{second}/".startswith(f"{first}/")


# ------------------------------------------------------------------------------------------------------------ rendering


def _task_fields(stage: Stage, pipeline: Pipeline) -> dict[str, Any]:
    item = {"": "", "foreach": "${{ item }}", "matrix": "${{ matrix.n }}"}[stage.fanout]
    values = [*(["${{ params.text }}"] if stage.uses_param else []), *([item] if item else [])]
    paths = [_uri_of(parent) for parent in stage.paths] + [DATASET] * stage.has_dataset
    python = [] if stage.launcher == "torchrun" else ["python3"]
    job, program = json.dumps(stage.job()), pipeline.program_path(stage)
    arguments = " ".join(f'"{word}"' for word in (*values, "--", *paths))
    fields = {
        "run": {"run": f"{shlex.join([*python, program, job])} {arguments}"},
        "command": {"command": [*python, program], "args": [job, *values, "--", *paths]},
        "call": {"call": "program:main", "with": {"job": stage.job(), "values": values, "paths": paths}},
    }[stage.form]
    gang = {"replicas": item if stage.replicas == "item" else stage.replicas}
    gang |= {"launcher": stage.launcher} if stage.launcher else {}
    dataset = {"claim": pipeline.features.claim, "mount": DATASET, "sub_path": "dataset", "read_only": True}
    env = {"SETTING": stage.setting, "PATH": stage.has_dataset and f"{DATASET}/bin:$PATH"}
    optional = {
        "workdir": stage.workdir,
        "files": pipeline.inline_files(stage),
        "inputs": {path: _input_of(stage, parent) for path, parent in stage.inputs.items()},
        "env": {name: value for name, value in env.items() if value},
        "image": pipeline.features.image,
        "inherit_env": bool(stage.setting) and not pipeline.features.image,  # `env` must still take precedence
        "volumes": stage.has_dataset and [dataset, {"mount": "/scratch", "scratch": True}],
        "secrets": stage.secret and {stage.secret: SECRETS[stage.secret]},
        "checkpoint": stage.checkpoint is not None and ({"path": stage.checkpoint} if stage.checkpoint else True),
        "retry": stage.checkpoint is not None and {"max": 1, "backoff": "1ms", "causes": [1]},
        "accept_doubts": ["stale_copy"],  # Each program reads all of its files, to show that its copy is private.
        "foreach": stage.fanout == "foreach" and list(ITEMS),
        "matrix": stage.fanout == "matrix" and {"n": list(ITEMS)},
        "gang": stage.replicas and gang | ({"success": "leader"} if stage.has_leader else {}),
        "resources": stage.gpus and {"gpus": item if stage.gpus == "item" else stage.gpus},
        "python": stage.python and _python_fields(stage, pipeline),
        "artifacts": stage.artifact and {"result": _artifact_fields(stage, pipeline, item)},
        "metrics": stage.has_score and {"regex": r"^score (?P<score>\d+)", "pause_on_nan": True},
        "outputs": stage.has_score and {"score": "int"},
        "cache": stage.cache,
        "allow_failure": stage.allow_failure,
    }
    return fields | {name: value for name, value in optional.items() if value}


def _python_fields(stage: Stage, pipeline: Pipeline) -> dict[str, Any]:
    packages = {
        "list": {"requirements": [pipeline.requirement()]},
        "file": {"requirements": "requirements.txt"},
        "project": {"project": ".", "extras": ["more"]},
    }[stage.python]
    return packages | {"version": "{}.{}".format(*sys.version_info), "system_packages": stage.uses_system_packages}


def _artifact_fields(stage: Stage, pipeline: Pipeline, item: str) -> dict[str, Any]:
    destination = {"to": f"{pipeline.features.bucket}/{stage.name}{item}"}
    return {
        "path": stage.artifact.path,
        **{"store": {"store": True}, "to": destination, "path": {}}[stage.artifact.kind],
        **({"store_on_failure": True} if stage.artifact.kind != "path" and ord(stage.name[-1]) % 2 else {}),
        **({"optional_checkpoint": True} if stage.artifact.kind == "store" and stage.uses_param else {}),
    }


def _input_of(stage: Stage, parent: Stage) -> str | dict[str, Any]:
    if stage.uses_param:
        return _uri_of(parent)
    return {"uri": _uri_of(parent), "read_only": True}


def _uri_of(stage: Stage) -> str:
    return f"${{{{ tasks.{stage.name}.artifacts.result.uri }}}}"
