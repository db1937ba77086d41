"""A job does what it does in a terminal. After a person's edit, it gets the submitted text or fails clearly."""

import os
import shutil

import pytest
from support import pytorch
from support.differential.edited_projects import PROGRAMS, Comparison, install_gate, plain_environment, run_here
from support.e2e.staging import daemon
from support.forked_cli import run_ffd

__all__ = ["daemon"]  # a fixture

IN_CI = {"gitcmp": ["none"], "sedsub": ["none"], "teeappend": ["none"], "registry": ["wait"], "prompt": ["start"]}


def trials():
    for name, program in PROGRAMS.items():
        marks = [pytest.mark.server] if program.needs_tools else []
        if name in IN_CI:
            yield pytest.param(name, IN_CI[name], marks=pytest.mark.slow, id=name)
        yield pytest.param(name, program.situations(), marks=[*marks, pytest.mark.full], id=f"{name}-all")


@pytest.mark.parametrize(("name", "situations"), list(trials()))
def test_a_job_does_what_the_submitted_project_does_in_a_terminal(daemon, tmp_path, name, situations):
    def ffd(*words, cwd):
        return run_ffd(*words, env={**os.environ, "HOME": str(tmp_path), "FFD_ADDRESS": daemon.address}, cwd=cwd).stdout

    program = PROGRAMS[name]
    if program.program and not shutil.which(program.program):
        pytest.skip(f"needs {program.program}")
    programs = pytorch.programs_with("tools") if program.needs_tools else plain_environment(tmp_path / "env")
    install_gate(programs)
    Comparison(program, tmp_path / "home", programs, run_here, ffd).check(situations)
