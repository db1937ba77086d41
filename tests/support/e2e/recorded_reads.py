"""Edit a project's files, and find which of them a run's cache misses name."""

import re
import sys
import time
from pathlib import Path

import uv

import ffd
from ffd.plugins.runtime.recorded_reads import CLOCK_TICK_NS
from support.servers.lifecycle import installed, run


def write(files: dict[str, str]) -> None:
    """Write files, and wait until their times show that they precede the next task."""
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    time.sleep(CLOCK_TICK_NS / 1e9)


def changed_files(run: ffd.Run) -> dict[str, str]:
    """Return, by task, the changed inputs that its cache miss or its `cached_file` doubt names."""
    doubts = (re.match(r"(?s)(\w+): reused .*?, but (.*) (?:changed since|is missing)", doubt) for doubt in run.doubts)
    changed = {match[1]: match[2] for match in doubts if match}
    for row in run.tasks:
        if miss := re.search(r"(?s)was made before (.*?) changed", run[row["task"]].why()):
            changed[row["task"]] = miss[1]
    return changed


def hits(run: ffd.Run) -> set[str]:
    """Return the tasks that reused a cached result."""
    return {row["task"] for row in run.tasks if "with the cached result" in run[row["task"]].why()}


def hydra_env():
    """Return the variables for Hydra and pandas. Hydra 1.3 cannot parse its arguments on Python 3.14."""
    return library_env("hydra-1.4-pandas", "pandas", "hydra-core>=1.4.0rc3", "pandas")


def library_env(name, module, *packages):
    """Install packages once, and return the variables with which a task finds them."""

    def install(path):
        options = ("--python", sys.executable, "--target", path / "site-packages", "--compile-bytecode")
        run(uv.find_uv_bin(), "pip", "install", *options, *packages)

    root = installed(f"{name}-{sys.implementation.cache_tag}", f"site-packages/{module}/__init__.py", install)
    return {"PYTHONPATH": str(root / "site-packages")}
