"""The stages of `./dev test`, `.ci/run` and `./dev test-full`. CONTRIBUTING.md explains the markers."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from shlex import quote, split
from typing import Any

from tools.stages.runner import Stage
from tools.steps import REPOSITORY


def background(name: str, command: str, **options: Any) -> Stage:
    return Stage(name, split(command), in_background=True, **options)


def pytest(name: str, command: str, tests: Sequence[str] = (), **options: Any) -> Stage:
    return Stage(name, split(command), tests, **options)


def without(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


# CI runs the slow tests of these directories only on the compiled core.
CORE = ("tests/compat", "tests/core", "tests/daemon", "tests/golden", "tests/sim", "tests/simulate")
# The exceptions, which patch modules that would be compiled.
UNCOMPILED = ("tests/core/test_search_rate.py", "tests/daemon/test_batching.py")

BIN = quote(str(Path(sys.executable).parent))
SLOW = "./dev pytest --effort ci -m '(slow or scaled) and not full and not server'"
FULL = "./dev pytest --effort full -m '(full or scaled) and not server'"
# A file's tests share their servers. They mostly wait, and their data is too large for /dev/shm.
# With loadfile, xdist would give a test that crashed its worker to every replacement, each of which leaks its servers.
SERVERS = "./dev test -q -n 3 --dist loadfile --no-loadscope-reorder --max-worker-restart 0"
CI_SERVERS = f"{SERVERS} --effort ci -m 'server and not full'"
INSTALL = f"env PYTHONPATH=tests {BIN}/python -m support.install"

WHEEL = background("wheel", "./dev wheel")
IMAGE = background("image", "./dev image", provides={"FFD_IMAGE": str(REPOSITORY / "dist/ffd-image.tar")})
BINARY = background("binary", "./dev binary", provides={"FFD_BINARY": str(REPOSITORY / "dist/ffd")})
KUEUE = background("kueue", f"{INSTALL} kueue")
VOLCANO = background("volcano", f"{INSTALL} volcano")

TEST = [
    background("ruff", f"{BIN}/ruff check ."),
    background("format", f"{BIN}/ruff format --check ."),
    background("mypy", f"{BIN}/mypy"),
    background("imports", f"{BIN}/lint-imports"),
    pytest("pytest", "./dev pytest -m 'not slow'"),
]

CI = [
    # Downloads and builds run beside the first tests, which need none of them.
    background("packages", ".ci/install-packages"),
    background("downloads", f"{INSTALL} kubernetes kubelet helm python39 pytorch", after=["packages"]),
    WHEEL,
    replace(IMAGE, after=["packages"]),
    Stage("test", ["./dev", "test"], is_gate=True),
    pytest("slow", SLOW, without(*CORE), after=["packages"]),
    pytest("uncompiled", SLOW, UNCOMPILED, may_be_empty=True),
    pytest("compiled", "./dev test-compiled --effort ci -m 'not full and not server'", CORE, after=["wheel"]),
    # These use the CPU while the server tests wait.
    replace(BINARY, command=["nice", *BINARY.command], after=["packages"]),
    background("docs", "nice ./dev docs"),
    background("web", "nice ./dev lint-web"),
    background("floors", "nice ./dev floors ffd run config/examples/pipeline.yaml"),
    pytest("servers", CI_SERVERS, without("tests/install"), after=["downloads", "image"]),
    pytest("executable", CI_SERVERS, ["tests/install"], after=["binary"]),
]

# The build that the tests in each file or directory need.
BUILDS = {
    "tests/kubernetes/real/test_real_kueue.py": KUEUE,
    "tests/kubernetes/real/test_volcano.py": VOLCANO,
    "tests/kubernetes/real": IMAGE,
    "tests/install": BINARY,
}


def full(paths: Sequence[str]) -> list[Stage]:
    """Return the stages of `./dev test-full`. With `paths`, return only the `full` and `scaled` tests in them."""
    selected = [Path(path.partition("::")[0]).resolve() for path in paths] or [REPOSITORY]
    builds = [
        stage
        for area, stage in BUILDS.items()
        if any(path.is_relative_to(REPOSITORY / area) or path in (REPOSITORY / area).parents for path in selected)
    ]
    options = {"tests": paths, "may_be_empty": bool(paths)}
    after = [stage.name for stage in builds]
    servers = pytest("servers", f"{SERVERS} --effort full -m '(full or scaled) and server'", after=after, **options)
    if paths:
        return [*builds, pytest("full", FULL, **options), servers]
    # Fresh seeds find most of their failures in the scheduler, so its tests run first.
    core = pytest("core", FULL, ["tests/core"])
    tests = pytest("full", FULL, without("tests/core"))
    floors = pytest("floors", "./dev test-floors")
    newest = pytest("newest", "./dev newest pytest -m 'not slow'", in_background=True)
    return [*builds, core, tests, floors, servers, newest]


def select(stages: Sequence[Stage], names: Sequence[str]) -> list[Stage]:
    """Return the named stages and those that they wait for."""
    wanted = set(names)
    for stage in reversed(stages):
        if stage.name in wanted:
            wanted.update(stage.after)
    return [stage for stage in stages if stage.name in wanted]
