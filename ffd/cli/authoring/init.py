"""The `ffd init` command, which writes a commented workflow file for the project in a directory."""

import glob
import json
import re
import shlex
import tomllib
from pathlib import Path

import click

from ffd.display import terminal
from ffd.errors import Refusal
from ffd.sdk.snapshots.archive import FILES_COUNT
from ffd.sdk.snapshots.tree import DEFAULT_BYTES, Tree, largest_parts

ENTRY_POINTS = ("train.py", "main.py", "run.py", "__main__.py", "train.sh", "run.sh")  # the likeliest first
NOT_ENTRY_POINTS = ("setup.py", "conftest.py", "noxfile.py", "__init__.py")
REQUIREMENTS = ("requirements.txt", "requirements.in")
# The files of other package managers, which uv cannot read -> the command that writes a requirements file from them.
_EXPORT_COMMANDS = {
    "poetry.lock": "poetry export -o requirements.txt",
    "pdm.lock": "pdm export -o requirements.txt",
    "Pipfile.lock": "pipenv requirements > requirements.txt",
    "environment.yml": "pip list --format=freeze > requirements.txt",
    "environment.yaml": "pip list --format=freeze > requirements.txt",
}
EXCLUDED_COUNT = 20  # large directories that are excluded without asking
READ_BYTES = 1 << 20
YAML_WORDS = ("true", "false", "null", "yes", "no", "on", "off")

TEMPLATE = """\
# Check this file with `ffd lint {file}`, and run it with `ffd run {file}`.
# `ffd docs basics` shows what a workflow can do, and `ffd docs document` lists every field.
name: {name}

# Send this directory with each run, without the files that git ignores. Each task starts in
# its own copy. `ffd code ls {file}` lists what is sent.
{code}

{python}

# Set a parameter with `-p lr=0.01`, and use it in a task as ${{{{ params.lr }}}}.
# params:
#   lr: 0.001

tasks:
  main:
    run: {run}
    # resources: {{gpus: 1, cpus: 4, memory: 16Gi}}
    #
    # A restarted task, e.g. after a preemption, gets a new copy of the code. To let it resume,
    # name the directory in which the program saves its checkpoints.
    # checkpoint: {{path: out}}
    #
    # With `checkpoint`, a crash is retried too. Treat a long silence as a hang.
    # timeout: {{idle: 15m}}
    #
    # Read curves from the log. See them with `ffd metrics {name}/main` or `ffd web`.
    # metrics: {{regex: 'step (?P<step>\\d+) loss (?P<loss>\\S+)'}}
    #
    # Report a value, by appending a line such as `accuracy=0.93` to the file $FFD_OUTPUT.
    # Other tasks use it as ${{{{ tasks.main.outputs.accuracy }}}}.
    # outputs: {{accuracy: float}}
    #
    # Keep a file that the task writes. Download it with `ffd artifact get {name}/main model`.
    # artifacts:
    #   model: {{path: model.bin, store: true}}

  # A second task, which starts after `main` and gets its model.
  # evaluate:
  #   inputs:
  #     model.bin: ${{{{ tasks.main.artifacts.model.uri }}}}
  #   run: python evaluate.py model.bin

  # A sweep, which runs once for each combination of these values.
  # sweep:
  #   matrix: {{lr: [0.001, 0.01], seed: [1, 2]}}
  #   run: python train.py --lr ${{{{ matrix.lr }}}} --seed ${{{{ matrix.seed }}}}
"""
PYTHON = """\
# Run every task in a Python environment with these packages. ffd builds it once and reuses it.
defaults:
  python: {{{}}}"""
NO_PYTHON = """\
# To run every task in a Python environment that ffd builds, list the packages in a file.
# defaults:
#   python: {requirements: requirements.txt}"""


@click.command()
@click.argument("file", default="workflow.yaml")
def init(file: str) -> None:
    """Write a workflow file for the project in the current directory.

    The file sends the project's code, installs its Python requirements and runs its main script. FILE defaults to
    workflow.yaml, and describes the directory that it is in. An existing file is never overwritten.
    """
    path = Path(file)
    if path.suffix not in (".yaml", ".yml") or not file.isprintable():
        raise click.BadParameter("expected a file name that ends with .yaml, such as workflow.yaml", param_hint="FILE")
    if not path.parent.is_dir():
        raise Refusal(f"the directory {path.parent} does not exist", code="not_found")
    text, notes = workflow_text(Tree(str(path.parent)), path.name)
    try:
        with path.open("x", encoding="utf-8") as stream:
            stream.write(text)
    except FileExistsError:
        hint = "to write another workflow file, name it: ffd init other.yaml"
        raise Refusal(f"{file} already exists; nothing was written", code="conflict", hint=hint) from None
    terminal.say(f"wrote {file}")
    for note in notes:
        terminal.say(f"  {note}")
    terminal.say(f"to run it: ffd run {shlex.quote(file)}")


def workflow_text(tree: Tree, filename: str) -> tuple[str, list[str]]:
    """Return the workflow file for a project, and a summary of what was found."""
    excluded, files = _exclusions(tree)
    code = "code: ."
    if excluded:
        lines = [f"    - {_scalar('/' + glob.escape(path))}  # {reason}" for path, reason in excluded.items()]
        code = "\n".join(("code:", "  path: .", "  exclude:", *lines))
    python = python_field(tree)
    command = _command(files, has_environment=bool(python))
    name = re.sub(r"[^a-z0-9_]+", "-", Path(tree.root).name.lower()).lstrip("0123456789_-")[:63].rstrip("-")
    text = TEMPLATE.format(
        file=shlex.quote(filename),
        name=_scalar(name or "workflow"),
        code=code,
        python=PYTHON.format(python) if python else NO_PYTHON,
        run=_scalar(command) if command else "ls  # Replace this with your command.",
    )
    notes = [f"left out {path}: {reason}" for path, reason in excluded.items()]
    found = [f"python: {{{python}}}"] if python else []
    notes += [*found, *_unread_file_notes(tree, python)] or ["found no Python requirements"]
    notes.append(f"run: {command}" if command else "found no main script; set `run` to your command")
    return text, notes


def _exclusions(tree: Tree) -> tuple[dict[str, str], list[str]]:
    """Return the reason for each path that must be excluded for the tree to be accepted, and the remaining files."""
    excluded = dict.fromkeys(sorted(tree.outside_links), "a link that leads out of this directory")
    files = dict(tree.files)
    for _ in range(EXCLUDED_COUNT):
        has_too_many = len(files) > FILES_COUNT
        if not has_too_many and sum(files.values()) <= DEFAULT_BYTES:
            break
        largest, _ = largest_parts(dict.fromkeys(files, 1) if has_too_many else files)[0]
        excluded[largest] = "too many files to send" if has_too_many else "too large to send"
        prefix = largest.removesuffix("/") + "/"
        files = {path: size for path, size in files.items() if not f"{path}/".startswith(prefix)}
    return excluded, [path for path in files if path.isprintable() and "${{" not in path]


def python_field(tree: Tree) -> str:
    """Return the content of the `python` field, or "" if the project declares no requirements."""
    try:
        with open(Path(tree.root, "pyproject.toml"), "rb") as file:
            project = tomllib.loads(file.read(READ_BYTES).decode()).get("project")
    except OSError, ValueError:
        project = None
    is_project = isinstance(project, dict) and "pyproject.toml" in tree.files
    if is_project and "uv.lock" in tree.files:
        return "project: ."
    name = next((name for name in REQUIREMENTS if name in tree.files), "pyproject.toml" if is_project else "")
    return f"requirements: {name}" if name else ""


def _unread_file_notes(tree: Tree, python: str) -> list[str]:
    """Name the files of other package managers, unless the project has a requirements file or uv.lock as well."""
    if python and "pyproject.toml" not in python:
        return []
    advice = "run `{}` and set python: {{requirements: requirements.txt}}"
    found = {name: command for name, command in _EXPORT_COMMANDS.items() if name in tree.files}
    return [f"ffd cannot read {name}; to get its versions, {advice.format(command)}" for name, command in found.items()]


def _command(files: list[str], has_environment: bool) -> str:
    """Guess the command that runs the project. Return "" if no file stands out."""
    python = "python" if has_environment else "python3"
    candidates = [
        path
        for path in files
        if path.rpartition("/")[2] in ENTRY_POINTS and path.removeprefix("src/").count("/") <= 1
        if not path.startswith(("test", "doc", "example", "."))
    ]
    scripts = [path for path in files if "/" not in path and path.endswith(".py") and path not in NOT_ENTRY_POINTS]
    if not candidates and len(scripts) != 1:
        return ""
    candidates.sort(key=lambda path: (path.count("/"), ENTRY_POINTS.index(path.rpartition("/")[2]), path))
    path = (candidates or scripts)[0]
    directory, _, name = path.rpartition("/")
    package = directory.removeprefix("src/")
    if name.endswith(".py") and package.isidentifier() and f"{directory}/__init__.py" in files:
        return f"{python} -m {package}" + ("" if name == "__main__.py" else f".{name.removesuffix('.py')}")
    argument = shlex.quote(f"./{path}" if path.startswith("-") else path)
    return f"{python if name.endswith('.py') else 'bash'} {argument}"


def _scalar(text: str) -> str:
    """Write a string as YAML, in quotes unless it is plainly a string."""
    is_plain = re.fullmatch(r"[a-z/][\w ./-]*[\w/]", text) and text not in YAML_WORDS
    return text if is_plain else json.dumps(text, ensure_ascii=False)
