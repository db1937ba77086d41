"""The stages of `./dev test`, `.ci/run` and `./dev test-full`. contributing/testing.md explains the markers."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from shlex import quote, split
from typing import Any

from tools.stages.runner import Stage
from tools.stages.tier_files import SERVER_FILES, SLOW_FILES
from tools.steps import REPOSITORY, USER_CACHE


def background(name: str, command: str, **options: Any) -> Stage:
    return Stage(name, split(command), in_background=True, **options)


def static_check(name: str, command: str) -> Stage:
    return background(name, command, always_runs=True)


def pytest(name: str, command: str, tests: Sequence[str] = (), **options: Any) -> Stage:
    return Stage(name, split(command), tests, **options)


def filler(name: str, command: str, tests: Sequence[str] = ()) -> Stage:
    """Return a pytest stage that uses the CPU while the server tests wait."""
    return pytest(name, f"nice {command}", tests, in_background=True, takes_turns=True)


def without(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


# The tests that also run on the compiled core: the quick ones of CORE in CI, and both groups in `./dev test-full`.
CORE = ("tests/core", "tests/golden")
CORE_USERS = ("tests/compat", "tests/daemon", "tests/sim", "tests/simulate")

BIN = quote(str(Path(sys.executable).parent))
MYPY_CACHE = quote(str(USER_CACHE / "ffd-tests/mypy"))  # A new clone can use it too.
# A file's tests share their daemons and servers, so one worker runs them all. xdist would give a test that crashed its
# worker to every replacement, each of which leaks its servers.
BY_FILE = "--dist loadfile --no-loadscope-reorder --max-worker-restart 0"
WORKERS_COUNT = (os.cpu_count() or 1) + 2  # Slow tests often wait for a timer.
SLOW = f"./dev pytest -n {WORKERS_COUNT} {BY_FILE} --effort ci -m 'slow and not full and not server'"
FULL = "./dev pytest --effort full -m '(full or scaled) and not server'"
SERVERS = f"./dev test -q -n 3 {BY_FILE}"  # These tests mostly wait, and their data is too large for /dev/shm.
CI_SERVERS = f"{SERVERS} -n 4 --effort ci -m 'server and not full'"
INSTALL = f"env PYTHONPATH=tests {BIN}/python -m support.install"

PACKAGES = background("packages", ".ci/install-packages")  # It also fetches the package lists that the builds need.
WHEEL = background("wheel", "./dev wheel -O0")
IMAGE = background(
    "image", "./dev image", after=["packages"], provides={"FFD_IMAGE": str(REPOSITORY / "dist/ffd-image.tar")}
)
BINARY = background("binary", "./dev binary", after=["packages"], provides={"FFD_BINARY": str(REPOSITORY / "dist/ffd")})
KUEUE = background("kueue", f"{INSTALL} kueue")
VOLCANO = background("volcano", f"{INSTALL} volcano")

STATIC_CHECKS = [
    static_check("ruff", f"{BIN}/ruff check ."),
    static_check("format", f"{BIN}/ruff format --check ."),
    static_check("mypy", f"{BIN}/mypy --cache-dir {MYPY_CACHE}"),
    static_check("imports", f"{BIN}/lint-imports"),
    static_check("shell", "./dev lint-shell"),
]
FAST = "./dev pytest -m 'not slow'"
SKIP_COSTLY = "-p tools.stages.costly_tests --skip-costly"
TEST = [*STATIC_CHECKS, pytest("pytest", f"{FAST} {SKIP_COSTLY}")]
TEST_ALL = [*STATIC_CHECKS, pytest("pytest", FAST)]

CI = [
    # Downloads and builds run beside the first tests, which need none of them.
    PACKAGES,
    background("downloads", f"{INSTALL} kubernetes kubelet helm python39 pytorch", after=["packages"]),
    WHEEL,
    background("collect", f"{BIN}/python -m tools.stages.tier_files"),  # It also compiles the tests for all workers.
    Stage("test", ["./dev", "test", "--all"], after=["collect"], is_gate=True, always_runs=True),
    pytest("slow", SLOW, [f"@{SLOW_FILES}"], after=["packages", "collect"]),
    # These use the CPU while the server tests wait.
    pytest("compiled", f"nice ./dev test-compiled -O0 -n 0 {SKIP_COSTLY}", CORE, after=["wheel"], in_background=True),
    background("docs", "nice ./dev docs"),
    background("web", "nice ./dev lint-web"),
    background("floors", "nice ./dev floors ffd run config/examples/pipeline.yaml"),
    pytest("servers", CI_SERVERS, [f"@{SERVER_FILES}"], after=["downloads", "collect"]),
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
    builds = [PACKAGES] + [
        stage
        for area, stage in BUILDS.items()
        if any(path.is_relative_to(REPOSITORY / area) or path in (REPOSITORY / area).parents for path in selected)
    ]
    options = {"tests": paths, "may_be_empty": bool(paths)}
    after = [stage.name for stage in builds]
    servers = pytest("servers", f"{SERVERS} --effort full -m '(full or scaled) and server'", after=after, **options)
    if paths:
        return [*builds, pytest("full", FULL, after=["packages"], **options), servers]
    return [
        *builds,
        # Fresh seeds find most of their failures in the scheduler, so its tests run first.
        filler("core", FULL, ["tests/core"]),
        filler("compiled", "./dev test-compiled --effort ci -m 'not full and not server'", CORE + CORE_USERS),
        servers,
        pytest("full", FULL, without("tests/core"), after=["packages"]),
        pytest("floors", "./dev test-floors", after=["packages"]),
    ]


def select(stages: Sequence[Stage], names: Sequence[str]) -> list[Stage]:
    """Return the named stages and those that they wait for."""
    wanted = set(names)
    for stage in reversed(stages):
        if stage.name in wanted:
            wanted.update(stage.after)
    return [stage for stage in stages if stage.name in wanted]
