"""Compare what a stopped script does in this checkout, in two releases and in a plain shell.

`stopped_scripts.txt` is the table of outcomes, and `support.differential.stopped_scripts` has the scripts. One test
measures the table, and the others state its rules. To record it again, run this file with FFD_GOLDEN=write.

The rows `assigned`, `venv-assigned` and `saving-argument` show why ffd sets a TERM trap, although that lets cut-off
commands start. If Slurm's signal ends the shell at once, as in the column `plain`, the program loses its save.
"""

import json
import os
import shutil
import subprocess
import sys
from collections import defaultdict
from itertools import product
from pathlib import Path

import pytest
from support.conformance.shells import old_bash
from support.differential import stopped_scripts
from support.differential.stopped_scripts import FILES, SCRIPTS
from support.e2e.releases import ROOT, unpack_release
from support.tiers import full_except

from ffd.api.submit.job_scripts import job_scripts
from ffd.compiler.source import compile_source

TABLE = Path(__file__).with_name("stopped_scripts.txt")
SHELLS = ("bash5", "bash4", "dash", "busybox")
SENDERS = ("ffd", "slurm", "kubelet")
VERSIONS = ("plain", "0.7.0", "0.8.0", "now")
# These scripts set a TERM trap that their `run` text does not show.
HIDDEN_TRAPS = ("sourced-trap", "function-trap", "variable-trap", "sourced-trap-argument")
Table = dict[tuple[str, str, str], dict[str, str]]  # the outcome of each version, by script, sender and shell


def read_table() -> Table:
    table: Table = defaultdict(lambda: dict.fromkeys(VERSIONS, "-"))
    for line in TABLE.read_text().splitlines()[1:]:
        script, sender, shells, *outcomes = line.split()
        for shell in shells.split(","):
            table[script, sender, shell] = dict(zip(VERSIONS, outcomes, strict=True))
    return table


def write_table(table: Table) -> None:
    rows = [["script", "sender", "shells", *VERSIONS]]
    for script, sender in product(SCRIPTS, SENDERS):
        alike = defaultdict(list)
        for shell in SHELLS:
            alike[tuple(table[script, sender, shell].values())].append(shell)
        rows += [[script, sender, ",".join(shells), *outcomes] for outcomes, shells in alike.items()]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    TABLE.write_text("".join(" ".join(map(str.ljust, row, widths, strict=False)).rstrip() + "\n" for row in rows))


def shell_command(shell: str, directory: Path) -> list[str]:
    """Return the command of a shell, with the name and the options that it has in a task."""
    if shell.startswith("bash"):
        return [str(old_bash()) if shell == "bash4" else "bash", "-euo", "pipefail"]
    (directory / "sh").symlink_to(shutil.which(shell) or pytest.skip(f"needs {shell}"))
    return [str(directory / "sh"), "-eu"]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("version", full_except(["now"], VERSIONS))
@pytest.mark.parametrize("shell", full_except(["bash5"], SHELLS))
def test_the_table_is_what_happens(shell: str, version: str, tmp_path: Path) -> None:
    source = ROOT if version in ("plain", "now") else unpack_release(version, tmp_path / "release")
    command, table = shell_command(shell, tmp_path), read_table()
    for sender in SENDERS:
        program = [sys.executable, "-P", stopped_scripts.__file__, "plain" if version == "plain" else sender, *command]
        outcomes = json.loads(subprocess.check_output(program, env={**os.environ, "PYTHONPATH": str(source)}))
        if shell.startswith("bash") and version != "plain" and outcomes["sourced-argument"] == "143":
            # In a sourced file, Bash runs its trap in time if the signal arrives before the end of the output.
            outcomes["sourced-argument"] = "cut,143"
        if os.environ.get("FFD_GOLDEN") == "write":
            for script, outcome in outcomes.items():
                table[script, sender, shell][version] = outcome
            write_table(table)
        assert outcomes == {script: table[script, sender, shell][version] for script in SCRIPTS}, sender


def test_no_save_is_lost() -> None:
    for cell, outcomes in read_table().items():
        assert ("saved" in outcomes["now"]) == any("saved" in outcome for outcome in outcomes.values()), cell


def test_only_a_hidden_trap_in_bash_changes_an_outcome() -> None:
    for (script, sender, shell), outcomes in read_table().items():
        is_repaired = script in HIDDEN_TRAPS and shell.startswith("bash")
        outcome = outcomes["now"].replace("told,", "")
        assert outcome == outcomes["plain" if is_repaired else "0.8.0"], (script, sender, shell)


def test_a_trap_is_either_obeyed_or_overruled_with_a_notice() -> None:
    for cell, outcomes in read_table().items():
        if outcomes["plain"].endswith((",0", ",1")):  # The script's own trap has decided.
            assert (outcomes["now"] != outcomes["plain"]) == ("told" in outcomes["now"]), cell


def test_exactly_the_scripts_that_can_start_a_cut_off_command_get_the_warning() -> None:
    def has_warning(script: str) -> bool:
        source = json.dumps({"tasks": {"t": {"run": SCRIPTS[script], "files": FILES}}}).replace("sh note cut", "rm")
        return bool(job_scripts(compile_source(source.encode(), "w.json").spec.tasks).inline)

    cut_off = {script for (script, _, _), outcomes in read_table().items() if "cut" in outcomes["now"]}
    assert set(filter(has_warning, SCRIPTS)) == cut_off
