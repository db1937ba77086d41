"""Resolve a task's `python` field to a lock file, and build a virtual environment from a lock file.

A lock file is a requirements file with exact versions. Its first line has the rest of what decides the environment:

    # ffd: {"local": {"libs/parser": "9f2c..."}, "python": "3.12", "system": {"torch": "2.6.0"}}
    --extra-index-url https://user:${TOKEN}@example.com/simple
    numpy==2.2.1 --hash=sha256:...
    ./libs/parser

    python      the version of the interpreter
    project     the directory of uv.lock, which the paths below are relative to; only for `python.project`
    local       the checksum of each package that is installed from the snapshot, so that an edit changes the lock
    system      the packages that the interpreter already has; only for `python.system_packages`

The lock names neither the operator's mirror nor the value of a secret.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from ffd.errors import Refusal
from ffd.sdk.requirements_files import RequirementSources, local_path, logical_lines, split_option
from ffd.sdk.system_packages import (
    Interpreter,
    add_system_commands,
    describe,
    link_system_packages,
    normalized,
    system_python,
    write_stubs,
)
from ffd.sdk.uv_runner import Uv

HEADER = "# ffd: "
_PIN = re.compile(r"([\w.-]+)==([^\s;]+)")


def resolve(uv: Uv, request: Mapping[str, Any], root: str) -> str:
    """Return the lock file for a request, which is the task's `python` field. `root` is the unpacked snapshot."""
    sources = RequirementSources(
        request, lambda path: Path(root, path).read_bytes(), lambda path: Path(root, path).exists()
    )
    header: dict[str, Any] = {"local": {path: _checksum(Path(root, path)) for path in sources.packages}}
    version = request.get("version", "")
    if request.get("system_packages"):
        python = system_python(uv, version)
    else:
        wanted = version or (_project_version(Path(root, request["project"])) if "project" in request else "")
        python = describe(uv, uv.create_venv(f"{uv.scratch}/venv", wanted))
    header["python"] = version or python.version.rpartition(".")[0]
    if "project" in request:
        header["project"] = request["project"]
        lines, provided = _export(uv, request, os.path.join(root, request["project"]), python)
    else:
        lines, provided = _compile(uv, request, root, python, sources.options)
    if request.get("system_packages"):
        header["system"] = {name: python.packages[name]["version"] for name in provided}
    entries = []
    for line in lines:  # The project's own code comes from each task's snapshot, and that copy is temporary.
        option, value = split_option(line)
        if option == "--editable":
            line = value if value.startswith((".", "/", "$")) or ":" in value else f"./{value}"
        if local_path(line) != ".":
            entries.append(line)
    return _without_secrets("\n".join([HEADER + json.dumps(header, sort_keys=True), *entries, ""]), uv.env)


def build(uv: Uv, lock: str, root: str, venv: str, *, is_reused: bool) -> None:
    """Create the virtual environment `venv` with the packages of a lock file. `root` is the unpacked snapshot.

    If the environment `is_reused`, its bytecode is compiled now. Otherwise each task would compile the modules again if
    it cannot write bytecode, for example because of PYTHONDONTWRITEBYTECODE.
    """
    header, lines = json.loads(lock.partition("\n")[0].removeprefix(HEADER)), logical_lines(lock)
    system = system_python(uv, header["python"]) if "system" in header else None
    for name, version in header.get("system", {}).items():
        if system is not None and system.packages.get(name, {}).get("version") != version:
            message = f"the requirements were resolved with the system package {name} {version}, which has changed"
            raise Refusal(message, hint="submit with --no-cache to resolve them again")
    python = uv.create_venv(venv, system.path if system else header["python"])
    if system is not None:  # before the installation, because a source package may need them to build
        link_system_packages(system, site_dir(venv))
    if any(not line.startswith("-") for line in lines):
        cwd = os.path.join(root, header.get("project", "."))
        arguments = ["--python", python, "--no-deps", *uv.mirror_arguments(lines)]
        arguments += ["--compile-bytecode"] if is_reused else []
        # uv.lock ties a package to an index, which a requirements file cannot express. The hashes do that instead.
        arguments += ["--index-strategy", "unsafe-first-match"] if "project" in header else ["--project", uv.scratch]
        uv.run("pip", "install", "-r", "-", *arguments, cwd=cwd, stdin=lock)
    if system is not None:
        add_system_commands(system, venv)


def site_dir(venv: str) -> str:
    return str(next(Path(venv).glob("lib/*/site-packages")))


def _compile(
    uv: Uv, request: Mapping[str, Any], root: str, python: Interpreter, options: Sequence[str]
) -> tuple[list[str], list[str]]:
    """Resolve `python.requirements`. Return the lines of the lock, and the system packages that it relies on."""
    requirements = request.get("requirements", [])
    if not requirements:
        return [], []

    def compile_(*arguments: str) -> list[str]:
        command = ["pip", "compile", "--python", python.path, "--no-header", "--no-annotate", *arguments]
        command += ["--project", uv.scratch, *uv.mirror_arguments(options)]  # ignore the snapshot's uv settings
        command += [f"--extra={extra}" for extra in request.get("extras", ())]
        if not uv.env.get("UV_OFFLINE"):
            command.append("--refresh")  # otherwise uv's cached index pages could hide a new release
        if isinstance(requirements, str):
            return logical_lines(uv.run(*command, f"./{requirements}", cwd=root))
        return logical_lines(uv.run(*command, "-", cwd=root, stdin="\n".join(requirements)))

    if not request.get("system_packages"):
        return [*options, *compile_("--generate-hashes")], []
    stubs = write_stubs(python, f"{uv.scratch}/stubs")
    preferences, constraints = Path(uv.scratch, "preferences.txt"), Path(uv.scratch, "constraints.txt")
    prefer = ("--find-links", f"{uv.scratch}/stubs", "--output-file", str(preferences))
    installed = "".join(f"{name}=={python.packages[name]['version']}\n" for name in stubs)
    preferences.write_text(installed)
    provided = _provided(compile_(*prefer), python)
    # An index may have the same version with other dependencies, such as CUDA libraries. Resolve again without them.
    preferences.write_text(installed)
    constraints.write_text("".join(f"{name} @ {Path(stubs[name]).as_uri()}\n" for name in provided))
    lines = compile_(*prefer, "--constraints", str(constraints), "--generate-hashes")
    used = {*_provided(lines, python), *(name for name in provided if any(_name(line) == name for line in lines))}
    return [*options, *(line for line in lines if _name(line) not in used)], sorted(used)


def _export(uv: Uv, request: Mapping[str, Any], project: str, python: Interpreter) -> tuple[list[str], list[str]]:
    """Convert uv.lock for `python.project`. Return the lines of the lock, and the system packages that it relies on.

    The mirror is not used here, because uv would consider a lock from another index outdated.
    """
    command = [
        "export", "--locked", "--python", python.path, "--no-emit-project", "--no-editable", "--no-default-groups",
        "--no-header", "--no-annotate", "--emit-index-url", "--emit-find-links",
        *(f"--extra={extra}" for extra in request.get("extras", ())),
    ]  # fmt: skip
    try:
        lines = logical_lines(uv.run(*command, cwd=project))
    except Refusal as error:
        raise Refusal(error.message, hint="if uv.lock is outdated, run `uv lock` and submit again") from None
    provided = _provided(lines, python, ignores_build=True) if request.get("system_packages") else []
    if provided:
        lines = logical_lines(uv.run(*command, *(f"--prune={name}" for name in provided), cwd=project))
    return lines, provided


def _name(line: str) -> str:
    return normalized(re.split(r"[^\w.-]", line)[0])


def _provided(lines: Sequence[str], python: Interpreter, *, ignores_build: bool = False) -> list[str]:
    """Return the pinned packages that `python` already has. With `ignores_build`, 2.6.0+cu124 counts as 2.6.0."""
    names = []
    for pin in filter(None, map(_PIN.match, lines)):
        version = python.packages.get(normalized(pin[1]), {}).get("version", "").lower()
        if pin[2] == version or (ignores_build and pin[2] == version.partition("+")[0]):
            names.append(normalized(pin[1]))
    return names


def _project_version(project: Path) -> str:
    """Return the Python version or range that a uv project asks for, or ""."""
    if (project / ".python-version").is_file():
        return next(iter(logical_lines((project / ".python-version").read_text("utf-8", "replace"))), "")
    match = re.search(r'^requires-python = "(.+)"', (project / "uv.lock").read_text("utf-8", "replace"), re.MULTILINE)
    return match[1] if match else ""


def _checksum(path: Path) -> str:
    digest = hashlib.sha256()
    for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
        if file.is_file():
            digest.update(os.fsencode(file.relative_to(path)) + b"\0" + hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()


def _without_secrets(lock: str, env: Mapping[str, str]) -> str:
    """Replace a secret in the credentials of a URL with a reference to its variable, which uv expands again."""
    for name in filter(env.get, env.get("FFD_SECRET_NAMES", "").split(",")):
        lock = re.sub(rf"(://(?:[^\s/@]*:)?){re.escape(env[name])}(?=[:@])", rf"\1${{{name}}}", lock)
    return lock
