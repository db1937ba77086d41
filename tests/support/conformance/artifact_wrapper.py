"""Run programs under the artifact wrapper, without a runtime."""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import ffd
from ffd.core.effects import Launch
from ffd.plugins.runtime.artifact_wrapper import artifact_plan, wrapper_command
from ffd.plugins.runtime.staging import plan_variables
from ffd.plugins.runtime.wrapper_report import ParsedArtifacts, parse_artifacts
from support.conformance.runtime_worlds import A, launch_of

SDK = str(Path(ffd.__file__).parents[1])


def wrapped(
    directory: Path, program: Sequence[str], launch: Launch, **fields
) -> tuple[tuple[str, ...], dict[str, str]]:
    """Return the wrapper's command and the variables with its plan, which gets further `fields`."""
    plan = artifact_plan(launch, {"volumes": None, "records": f"{directory}/records", "gang_dir": "", **fields})
    return wrapper_command(program, sys.executable, SDK), plan_variables(plan)


def run_wrapped(
    directory: Path, script: str, places: dict[str, str], env: dict[str, str] | None = None, **fields
) -> ParsedArtifacts:
    """Run a script that declares the artifacts `places`, and return what was reported. `fields` are the launch's."""
    launch = launch_of(A, env={f"FFD_ARTIFACT_{name}": place for name, place in places.items()}, **fields)
    command, variables = wrapped(directory, ("/bin/sh", "-c", script), launch)
    output = directory / "output"
    output.write_text("")
    variables |= {"PATH": os.environ["PATH"], "FFD_OUTPUT": str(output), "FFD_RANK": "0", **launch.identity()}
    process = subprocess.run(command, cwd=directory, env=variables | (env or {}), check=False)
    parsed = parse_artifacts(output.read_bytes())
    assert (process.returncode != 0) == (parsed.fault != "")
    return parsed
