"""Use the packages of the image's Python in an environment with `system_packages: true`.

uv ignores packages outside the environment, so it would install a second PyTorch beside the image's. Excluding them all
would hide a conflict: `torch>=2.6` would silently get the image's 2.4. Each installed package is therefore offered to
uv as a wheel that has only metadata, and as the preferred version. The lock omits the packages for which uv takes it.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import zipfile
from typing import Any, NamedTuple

from ffd.errors import Refusal
from ffd.runner.python_env.uv_runner import Uv

# Runs on the interpreter that it describes. The first directory that has a package wins, as it does for `import`.
PROBE = """
import json, os, site, sys
from importlib.metadata import distributions
sites = [path for path in sys.path if path and path in (*site.getsitepackages(), site.getusersitepackages())]
packages = [
    {
        "name": package.metadata["Name"], "version": package.version,
        "extras": package.metadata.get_all("Provides-Extra") or [],
        "requires": [line for line in package.requires or () if "extra" in line.partition(";")[2]],
        "scripts": {entry.name: entry.value for entry in package.entry_points if entry.group == "console_scripts"},
    }
    for package in distributions(path=sites) if package.metadata.get("Name") and package.metadata.get("Version")
]
print(json.dumps({"version": "%d.%d.%d" % sys.version_info[:3], "sites": sites, "packages": packages[::-1]}))
"""
_VERSION = re.compile(r"(\d+!)?\d+(\.\d+)*((a|b|rc)\d+)?(\.post\d+)?(\.dev\d+)?(\+[a-zA-Z0-9.]+)?")  # PEP 440
_ENTRY_POINT = re.compile(r"([\w.]+)\s*:\s*([\w.]+)")


class Interpreter(NamedTuple):
    path: str
    version: str  # e.g. 3.12.4
    sites: list[str]  # its site-packages directories
    packages: dict[str, dict[str, Any]]  # by normalized name; see PROBE


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def describe(uv: Uv, python: str) -> Interpreter:
    """Run an interpreter to find its version and its packages."""
    command = [python, "-E", "-c", PROBE]
    result = subprocess.run(command, cwd=uv.scratch, env=uv.env, capture_output=True, text=True, check=False)
    try:
        found = json.loads(result.stdout.splitlines()[-1])
    except (IndexError, ValueError):
        raise Refusal(f"cannot list the packages of {python}: {result.stderr.strip()[-300:]}") from None
    packages = {normalized(package["name"]): package for package in found["packages"]}
    return Interpreter(python, found["version"], found["sites"], packages)


def system_python(uv: Uv, version: str) -> Interpreter:
    """Describe the first python3 on the task's PATH, which must have `version` unless that is empty."""
    path = shutil.which("python3", path=uv.env.get("PATH"))
    if path is None:
        raise Refusal("`system_packages` needs python3 on the task's PATH")
    system = describe(uv, path)
    if version and not f"{system.version}.".startswith(f"{version.rstrip('t')}."):
        raise Refusal(
            f"the environment needs Python {version}, but `system_packages` uses {path}, which is {system.version}",
            hint="change or remove `python.version`; if python3 has been replaced, submit with --no-cache",
        )
    return system


def write_stubs(system: Interpreter, directory: str) -> dict[str, str]:
    """Write a wheel without files for each system package. Return the paths by package name.

    A stub requires only what its extras need. The other dependencies of an installed package are assumed to work.
    """
    os.mkdir(directory)
    paths = {}
    for name, package in system.packages.items():
        if not _VERSION.fullmatch(package["version"]) or not re.fullmatch(r"[a-z0-9-]+", name):
            continue
        stem = f"{name.replace('-', '_')}-{package['version']}"
        metadata = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {package['version']}"]
        metadata += [f"Provides-Extra: {extra}" for extra in package["extras"]]
        metadata += [f"Requires-Dist: {line}" for line in package["requires"]]
        paths[name] = os.path.join(directory, f"{stem}-py3-none-any.whl")
        with zipfile.ZipFile(paths[name], "w") as wheel:
            wheel.writestr(f"{stem}.dist-info/METADATA", "\n".join(metadata) + "\n")
            wheel.writestr(f"{stem}.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{stem}.dist-info/RECORD", "")
    return paths


def link_system_packages(system: Interpreter, site_dir: str) -> None:
    """Make the system packages importable in an environment, after its own packages.

    `--system-site-packages` is not enough, because it skips a python3 that is itself in a virtual environment.
    """
    with open(f"{site_dir}/system_packages.pth", "w", encoding="utf-8") as file:
        file.writelines(f"import site; site.addsitedir({path!a})\n" for path in system.sites)


def add_system_commands(system: Interpreter, venv: str) -> None:
    """Add the commands of the system packages to the environment `venv`, unless it has its own.

    Otherwise the image's torchrun, for example, would start its workers without the environment's packages.
    """
    for package in system.packages.values():
        for name, target in package["scripts"].items():
            path, entry = f"{venv}/bin/{name}", _ENTRY_POINT.match(target)
            if entry is None or "/" in name or os.path.lexists(path):
                continue
            python = shlex.quote(f"{venv}/bin/python")
            with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o755), "w", encoding="utf-8") as script:
                script.write(  # The shell starts Python, because the path may be too long for a `#!` line.
                    f"#!/bin/sh\n'''exec' {python} \"$0\" \"$@\"\n' '''\nimport sys\n"
                    f"from {entry[1]} import {entry[2].partition('.')[0]}\n"
                    f"if __name__ == '__main__':\n    sys.exit({entry[2]}())\n"
                )
