"""Generate random projects for differential tests: a workflow, its sub-workflows, scripts and data files.

    rng = random.Random(seed)
    project = random_project(rng)
    project.edit(rng)  # change a param, a script, an input file or a fan-out

Every step is deterministic. Its output `v` is a checksum of everything that it reads, so a stale or foreign input
changes `v` in that step and in the steps that read it. Every input is one that the documentation says ffd tracks. Two
correct runs of the same project therefore have the same outputs, in any directory.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

MAIN_FILE = "main.yaml"
FIXED_FILE = "fixed"  # a broken step succeeds if this file exists
# The choices for each param. `tag` is not random: it keeps the paths of sub-workflow copies apart.
PARAM_VALUES: dict[str, list[Any]] = {
    "a": ["a1", "a2", "a3"],
    "b": ["b1", "b2", "b3"],
    "extra": [False, True],
    "gpus": [1, 2],
    "values": [["x"], ["x", "y"], ["w", "x", "y"], ["y", "x"], []],
}
# The fan-out fields of each kind of step, and the expression that tells its items apart ("" if there is none).
FANOUTS: dict[str, tuple[dict[str, Any], str]] = {
    "": ({}, ""),
    "foreach": ({"foreach": "params.values"}, "${{ item }}"),
    "matrix": ({"matrix": {"m": [1, 2], "n": ["k"]}}, "${{ matrix.m }}${{ matrix.n }}"),
    "repeat": ({"matrix": {"m": [1], "repeat": [1, 2]}}, "${{ matrix.m }}"),
}
# The directory of an artifact, for each choice in `Options.places`.
PLACES = {
    "directory": "out/${{ params.tag }}",
    "run_dir": "$FFD_RUN_DIR",
    "shared_run_dir": "$FFD_RUN_DIR/${{ params.tag }}",
    "per_run": "out/${{ run.id }}/${{ params.tag }}",
}
EDIT_KINDS = ("given", "given", "default", "script", "source")
READ_PARAMS = "python3 -c 'import ffd; print(ffd.params()[\"b\"])'"
# A gang role that tells its clients the param `b`, and the command with which another role asks it.
SERVER = {
    "service": True,
    "ports": ["http"],
    "ready": {"port": "http", "path": "/b", "lost_after": "10m"},
    "restart": 1,
    "env": {"ANSWER": "${{ params.b }}"},
    "run": 'cd "$FFD_SPOOL_DIR" && echo "$ANSWER" > b && exec python3 -m http.server -b 127.0.0.1 "$FFD_PORT_http"',
}
ASK_SERVER = (
    'python3 -c \'import http.client, sys; link = http.client.HTTPConnection(sys.argv[1]); link.request("GET", "/b"); '
    'print(link.getresponse().read())\' "$FFD_ADDRS_server_http"'
)


@dataclass(frozen=True)
class Options:
    """The features that a random project may use.

    Attributes:
        places: Where steps write artifacts (see `PLACES`).
        cache: The probability that a step has `cache`.
        use: The probability that a step of the main workflow is a sub-workflow.
        sdk: The probability that a plain step reads a param through the SDK.
        shared_files: Whether all steps and items give their `files` entry the same name.
        finals: Whether workflows may have `finally` tasks that depend on `run.state`.
        beside: The probability that a step reads an artifact with a fixed path in the way `beside` (see `Step`).
        steps: The smallest and largest number of steps in the main workflow.
    """

    places: tuple[str, ...] = ("directory",)
    cache: float = 0.75
    use: float = 0.2
    sdk: float = 0.15
    shared_files: bool = False
    finals: bool = False
    beside: float = 0
    steps: tuple[int, int] = (3, 5)


@dataclass
class Step:
    """A task that runs a script.

    Attributes:
        reads: How the step reads each upstream step. `order` reads nothing, `output` reads `v`, `artifact` reads the
            artifact through its URI, and `path` reads the same file through a `string` output. `beside` reads a
            constant output and the file by its literal path, so that only `needs` ties the step to the file.
        behind: A step whose artifact this step reads by its literal path, with only an optional step in between.
        version: A constant in the script, which `Project.edit` increases.
        params: The params that the script's expressions use.
        config: The name of a `files` entry whose content depends on a param and the item.
        source: The `cache.files` entry that the script reads.
        cache: "", "auto" for the default cache key, or "key" for a `cache.key` that names every input.
        place: The key in `PLACES` of the step's artifact, or "" if it has none.
        optional: Whether the step runs only if `params.extra` is true.
        broken: Whether the script fails unless `FIXED_FILE` exists. A fan-out fails only in its first item.
    """

    name: str
    reads: dict[str, str] = field(default_factory=dict)
    behind: str = ""
    version: int = 1
    params: tuple[str, ...] = ()
    sdk: bool = False
    config: str = ""
    source: str = ""
    cache: str = ""
    place: str = ""
    fanout: str = ""
    gang: bool = False
    optional: bool = False
    approve: bool = False
    broken: bool = False

    @property
    def has_roles(self) -> bool:
        """Whether the gang also has `SERVER`, which is the case if the script itself does not use the param `b`."""
        return self.gang and "b" not in self.params

    @property
    def has_cache_version(self) -> bool:
        """Whether `cache.version` replaces the snapshot in the default key. It never changes, but the params do."""
        return self.cache == "auto" and "b" in self.params


@dataclass
class Use:
    """A task that runs a sub-workflow, once or for each of `params.values`. It exposes the output `result`."""

    name: str
    workflow: Workflow
    after: str = ""  # a step whose output becomes the sub-workflow's param `a`
    is_sweep: bool = False


@dataclass
class Workflow:
    """One workflow file. Its last step is a plain task with the additional output `result`."""

    name: str
    defaults: dict[str, Any]
    steps: dict[str, Step | Use] = field(default_factory=dict)
    fail_fast: bool = True
    has_finally: bool = False

    def document(self) -> dict[str, Any]:
        """Return the content of the workflow file."""
        params = {name: {"default": value} for name, value in self.defaults.items()}
        params["values"]["type"] = "list"
        tasks = {
            name: _use_fields(step) if isinstance(step, Use) else _step_fields(step, self)
            for name, step in self.steps.items()
        }
        document = {"name": self.name, "params": params, "fail_fast": self.fail_fast, "tasks": tasks}
        if len(self.steps) == 2:  # This declares the value that a search finds in the other workflows.
            document["outputs"] = {"result": "${{ tasks.t1.outputs.v }}"}
        if self.has_finally:
            report = {"run": 'echo "ended=${{ run.state }}" >> "$FFD_OUTPUT"', "outputs": {"ended": "string"}}
            document["finally"] = {"report": report, "undo": {"when": 'run.state != "succeeded"', "run": "true"}}
        return document


@dataclass
class Project:
    """A workflow with everything that a user would keep beside it.

    Attributes:
        sources: The scripts and data files, by path. `src/lib` is a symbolic link to `shared`.
        given: The params to pass at submission.
    """

    main: Workflow
    sources: dict[str, str]
    given: dict[str, Any] = field(default_factory=dict)

    def workflows(self) -> list[Workflow]:
        return [self.main, *(step.workflow for step in self.main.steps.values() if isinstance(step, Use))]

    def steps(self) -> list[Step]:
        """Return the steps that run a script, including those of sub-workflows."""
        return [step for workflow in self.workflows() for step in workflow.steps.values() if isinstance(step, Step)]

    def documents(self) -> dict[str, str]:
        """Return the text of each workflow file, by path."""
        return {
            MAIN_FILE if workflow is self.main else f"{workflow.name}.yaml": json.dumps(workflow.document(), indent=1)
            for workflow in self.workflows()
        }

    def write(self, directory: Path) -> None:
        """Write the files that are missing from `directory` or have changed."""
        for name, text in (self.documents() | self.sources).items():
            path = directory / name
            if not path.exists() or path.read_text() != text:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(text)
        if not (directory / "src/lib").is_symlink():
            (directory / "src/lib").symlink_to("../shared")

    def edit(self, rng: Random, kinds: Sequence[str] = EDIT_KINDS) -> dict[str, Any]:
        """Make one random change of one of the `kinds`. Return the param that it added to `given`, if any."""
        kind = rng.choice(kinds)
        name = rng.choice(["a", "b", *PARAM_VALUES])
        if kind == "given":
            self.given[name] = rng.choice(PARAM_VALUES[name])
            return {name: self.given[name]}
        if kind == "default":
            rng.choice(self.workflows()).defaults[name] = rng.choice(PARAM_VALUES[name])
        elif kind == "script":
            rng.choice(self.steps()).version += 1
        else:
            self.sources[rng.choice(sorted(self.sources))] = f"echo {rng.randrange(3)}\n"
        return {}


# ----------------------------------------------------------------------------------------------------------- generation


def random_project(rng: Random, options: Options | None = None) -> Project:
    """Generate a project whose workflow succeeds."""
    options = options or Options()
    main = random_workflow(rng, "main", rng.randint(*options.steps), options, options.use)
    given = {name: rng.choice(values) for name, values in PARAM_VALUES.items() if rng.random() < 0.3}
    return Project(main, dict.fromkeys(("step.sh", "src/own.txt", "shared/data.txt"), "echo 0\n"), given)


def random_workflow(rng: Random, name: str, count: int, options: Options, use: float = 0) -> Workflow:
    """Generate a workflow with `count` steps, each of which is a sub-workflow with the probability `use`."""
    defaults = {param: rng.choice(values[:2]) for param, values in PARAM_VALUES.items()} | {"tag": name}
    workflow = Workflow(name, defaults, fail_fast=rng.random() < 0.5)
    workflow.has_finally = options.finals and rng.random() < 0.5
    for index in range(count):
        step_name, is_last = f"t{index}", index == count - 1
        if not is_last and rng.random() < use:
            plain = [step.name for step in workflow.steps.values() if _is_plain(step)]
            child = random_workflow(rng, f"sub{index}", rng.randint(1, 2), options)
            workflow.steps[step_name] = caller = Use(step_name, child, rng.choice(["", *plain]), rng.random() < 0.6)
            for step in child.steps.values():  # Tasks that share a run directory need different paths.
                if step.place == "run_dir" and (caller.after or not caller.is_sweep):
                    step.place = "shared_run_dir"
        else:
            workflow.steps[step_name] = _random_step(rng, step_name, workflow, options, is_last)
    return workflow


def _random_step(rng: Random, name: str, workflow: Workflow, options: Options, is_last: bool) -> Step:
    step = Step(name, params=tuple(param for param in "ab" if rng.random() < 0.4))
    earlier = list(workflow.steps.values())
    for parent in [*earlier[-1:], *(other for other in earlier[:-1] if rng.random() < 0.3)]:
        step.reads[parent.name] = rng.choice(_ways_to_read(parent))
        if options.beside and _has_fixed_path(parent) and rng.random() < options.beside:
            step.reads[parent.name] = "beside"
        if isinstance(parent, Step) and parent.optional:
            hidden = [other for other in parent.reads if _has_fixed_path(workflow.steps[other])]
            if hidden and parent.cache != "key" and parent.reads[hidden[0]] not in ("output", "beside"):
                step.reads[parent.name], step.behind = "order", hidden[0]
    if not is_last:
        step.optional = bool(earlier) and rng.random() < 0.35
        step.fanout = "" if step.optional else rng.choice(["", "", "", *FANOUTS])
    step.gang = not step.fanout and rng.random() < 0.15
    step.sdk = not step.fanout and not step.gang and rng.random() < options.sdk
    if rng.random() < 0.25:
        item = FANOUTS[step.fanout][1]
        step.config = "conf.txt" if options.shared_files else f"conf-${{{{ params.tag }}}}-{name}-{item}.txt"
    if step.fanout != "repeat" and rng.random() < 0.6:
        step.place = rng.choice(options.places)
    if rng.random() < options.cache:
        step.source = "step.sh" if step.fanout == "repeat" else rng.choice(["", "", "step.sh", "src"])
        has_only_values = not (step.behind or step.sdk or step.gang) and {*step.reads.values()} <= {"output"}
        step.cache = "key" if has_only_values and step.place in ("", "directory") and rng.random() < 0.25 else "auto"
    return step


def _is_plain(step: Step | Use) -> bool:
    return isinstance(step, Step) and not step.optional and not step.fanout


def _has_fixed_path(step: Step | Use) -> bool:
    return _is_plain(step) and step.place == "directory"


def _ways_to_read(parent: Step | Use) -> list[str]:
    if _has_fixed_path(parent):
        return ["order", "output", "artifact", "path"]
    return ["output", "artifact", "artifact"] if _is_plain(parent) and parent.place else ["order", "output", "output"]


# ------------------------------------------------------------------------------------------------------------ rendering


def _use_fields(use: Use) -> dict[str, Any]:
    values = {"tag": f"{use.name}-${{{{ item }}}}" if use.is_sweep else use.name}
    values["b"] = "${{ item }}" if use.is_sweep else "${{ params.b }}"
    if use.after:
        values["a"] = f"${{{{ tasks.{use.after}.outputs.v }}}}"
    sweep = {"foreach": 'params.values + ["z"]'} if use.is_sweep else {}
    shared = {"share_run_dir": True} if use.is_sweep and use.after else {}
    return {"use": f"./{use.workflow.name}.yaml", "with": values, **sweep, **shared}


def _artifact_path(step: Step) -> str:
    return f"{PLACES[step.place]}/{step.name}{FANOUTS[step.fanout][1]}.bin"


def _output_of(parent: Step | Use) -> str:
    if isinstance(parent, Use):
        return f"${{{{ tasks.{parent.name}.outputs.result }}}}"
    value = f"tasks.{parent.name}.outputs.v"
    return (
        f'${{{{ tasks.{parent.name}.state == "succeeded" ? {value} : "none" }}}}'
        if parent.optional
        else f"${{{{ {value} }}}}"
    )


def _reads_by_literal_path(step: Step, workflow: Workflow) -> list[str]:
    names = [name for name, way in step.reads.items() if way == "beside"]
    commands = [f"echo ${{{{ tasks.{name}.outputs.rows }}}}" for name in names]
    if step.behind:
        names.append(step.behind)
    return commands + [f'cat "{_artifact_path(workflow.steps[name])}"' for name in names]


def _step_fields(step: Step, workflow: Workflow) -> dict[str, Any]:
    fanout, item = FANOUTS[step.fanout]
    fields: dict[str, Any] = {**fanout, "outputs": {"v": "string"}}
    values = [f"{step.name}v{step.version}", *(f"${{{{ params.{name} }}}}" for name in step.params), item]
    values += [_output_of(workflow.steps[name]) for name, way in step.reads.items() if way == "output"]
    inputs = [f'echo "{value}"' for value in values if value]
    files = {"artifact": "artifacts.model.uri", "path": "outputs.path"}
    inputs += [f'cat "${{{{ tasks.{name}.{files[way]} }}}}"' for name, way in step.reads.items() if way in files]
    inputs += _reads_by_literal_path(step, workflow)
    if step.sdk:
        inputs.append(READ_PARAMS)
    if step.config:
        fields["files"] = {step.config: f"${{{{ params.a }}}} {item}"}
        values.append("${{ params.a }}")
        inputs.append(f'cat "{step.config}"')
    if step.source:
        inputs.append(". ./step.sh" if step.source == "step.sh" else "cat src/own.txt src/lib/data.txt")
    if step.fanout == "repeat":
        inputs.append("env | grep '^FFD_ITE.='")  # like a program that seeds itself, which ffd cannot see
    if step.gang:
        fields |= {"gang": 2, "resources": {"gpus": "${{ params.gpus }}"}}
        inputs.append('echo "$WORLD_SIZE"')
    if step.has_roles:
        inputs.append(ASK_SERVER)
    if step.reads:
        fields["needs"] = dict.fromkeys(step.reads, "not-failed")
    if step.optional:
        fields["when"] = "params.extra"
    if step.approve:
        fields["approve"] = ["group:reviewers"]

    lines = ['[ "$NODE_RANK" = 0 ] || exit 0'] if step.gang else []
    if step.broken:
        lines.append(f"[ -e {FIXED_FILE} ] || env | grep '^FFD_ITE.=[1-9]'")
    lines += [f"v=$({{ {' && '.join(inputs)}; }} | cksum)", 'echo "v=${v%% *}" >> "$FFD_OUTPUT"']
    if step.place:
        fields["artifacts"] = {"model": {"path": _artifact_path(step)}}
        lines += ['mkdir -p "${FFD_ARTIFACT_model%/*}"', 'echo "$v" > "$FFD_ARTIFACT_model"']
        values.append("${{ params.tag }}")
    if _has_fixed_path(step):
        fields["outputs"] |= {"path": "string", "rows": "int"}
        lines.append('echo rows=5 >> "$FFD_OUTPUT"')
        lines.append(f'echo "path={_artifact_path(step)}" >> "$FFD_OUTPUT"')
    if step.name == list(workflow.steps)[-1]:
        fields["outputs"]["result"] = "string"
        lines.append('echo "result=${v%% *}" >> "$FFD_OUTPUT"')
    if step.cache:
        key = {"key": [value for value in values if value]} if step.cache == "key" else {}
        if step.has_cache_version:
            key = {"version": "v1"}
        fields["cache"] = (key | ({"files": [step.source]} if step.source else {})) or True
    if step.has_roles:
        main = {"replicas": fields.pop("gang"), "resources": fields.pop("resources"), "run": "\n".join(lines)}
        return fields | {"roles": {"server": SERVER, "main": main}}
    return fields | {"run": "\n".join(lines)}
