"""Test `earlier_files.sh` with each shell, and with the tools of BusyBox, as in an Alpine image."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from ffd.plugins._runtime.shell_wrapper.artifact_history import EARLIER_FILES

pytestmark = [pytest.mark.process, pytest.mark.safety]

TOOLS = ("sh", "awk", "cat", "find", "mkdir", "mktemp", "mv", "rm", "rmdir", "sed", "sleep", "sort", "stat")
NAMES = ["-rf", "a b", "$(x)", "*", "d|e", "back\\slash", "é", ".done", "deep/er/f", *map(str, range(510))]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("shell", ["busybox", "dash", "bash"])
def test_files_with_any_name_are_moved_and_put_back(tmp_path: Path, shell: str, capfd) -> None:
    program = shutil.which(shell)
    if program is None:
        pytest.skip(f"needs {shell}")
    (tmp_path / "bin").mkdir()
    for tool in TOOLS if shell == "busybox" else ("sh",):
        (tmp_path / "bin" / tool).symlink_to(program)
    path = f"{tmp_path}/bin" if shell == "busybox" else f"{tmp_path}/bin:{os.environ['PATH']}"
    out = tmp_path / "my project/out [1]"
    out.mkdir(parents=True)
    (out / "mine\nx").write_text("the user's")

    data, log = out.with_name("my data"), out.with_name("log")
    data.touch()
    log.touch()

    def call(function: str, run: int) -> None:
        versions = f"code 1 \ndata 0e{run // 3} {data}\nlog {run} {log}"
        arguments = [tmp_path / "records", out, "key", "work", f"{run}.1", "alone", versions]
        command = [tmp_path / "bin/sh", "-c", f'{EARLIER_FILES}{function} "$@"', "sh", *arguments]
        subprocess.run(command, env={"PATH": path, "FFD_RUN": f"w.{run}"}, cwd=tmp_path, check=False)

    def found(directory: Path) -> set[str]:
        return {str(each.relative_to(directory)) for each in directory.rglob("*") if each.is_file()}

    call("open_directory", 1)
    for name in NAMES:
        (out / name).parent.mkdir(parents=True, exist_ok=True)
        (out / name).write_text(name)
    log.write_text("The task wrote this, so it is not an input.")
    call("close_directory", 1)
    call("open_directory", 2)
    assert found(out) == {"mine\nx", *NAMES}
    call("open_directory", 3)
    [aside] = out.parent.glob(".ffd/earlier/w.1-*")
    assert f"moved the files that w.1 wrote in {out} to {aside}; delete them" in capfd.readouterr().out
    assert (found(out), found(aside / out.name)) == ({"mine\nx"}, set(NAMES))
    call("close_directory", 3)
    assert (found(out), aside.exists()) == ({"mine\nx", *NAMES}, False)
