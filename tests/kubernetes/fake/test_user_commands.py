"""A pod finds the commands in `$HOME/.local/bin`, after all others."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.kubernetes.containers import container_of

pytestmark = pytest.mark.process

PRINT = "printenv PATH"
PROGRAMS: dict[str, dict[str, Any]] = {
    "run": {"script": f"/usr/bin/env {PRINT}"},
    "shell": {"argv": ("/bin/sh", "-c", f"/usr/bin/env {PRINT}")},
    "python": {"argv": (sys.executable, "-Sc", "import os; print(os.environ['PATH'])")},
}


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize(
    ("home", "image_path", "expected"),
    [
        ("{home}", "/usr/bin:/bin", "/usr/bin:/bin:{home}/.local/bin/"),
        ("{home}/not-writable", "/usr/bin:/bin", "/usr/bin:/bin"),
        ("", "/usr/bin:/bin", "/usr/bin:/bin"),
    ],
)
def test_the_directory_is_appended_if_the_task_can_write_there(
    program: str, home: str, image_path: str, expected: str, tmp_path: Path
) -> None:
    (directory := tmp_path / "my $(home)").mkdir()
    command, env = container_of(tmp_path, **PROGRAMS[program])
    env |= {"HOME": home.format(home=directory), "PATH": image_path.format(home=directory)}
    result = subprocess.run(command, env=env, capture_output=True, text=True, cwd=tmp_path)
    assert result.stdout == expected.format(home=directory) + "\n", result.stderr


def test_it_follows_the_directories_that_the_task_appends(tmp_path: Path) -> None:
    command, env = container_of(tmp_path, script=PRINT, env={"PATH": "$PATH:/opt/bin"})
    env |= {"HOME": str(tmp_path), "PATH": os.defpath}
    result = subprocess.run(command, env=env, capture_output=True, text=True, cwd=tmp_path)
    assert result.stdout == f"{os.defpath}:/opt/bin:{tmp_path}/.local/bin/\n", result.stderr


@pytest.mark.parametrize("program", ["run", "shell", "python"])
def test_a_script_that_adds_the_directory_unless_it_is_listed_still_puts_it_first(program: str, tmp_path: Path) -> None:
    script = "case :$PATH: in *:$HOME/.local/bin:*) ;; *) PATH=$HOME/.local/bin:$PATH ;; esac; echo ${PATH%%:*}"
    programs: dict[str, dict[str, Any]] = {
        "run": {"script": script},
        "shell": {"argv": ("/bin/sh", "-c", script)},
        "python": {"argv": (sys.executable, "-Sc", f"import os; os.system({script!r})")},
    }
    command, env = container_of(tmp_path, **programs[program])
    env |= {"HOME": str(tmp_path), "PATH": os.defpath}
    result = subprocess.run(command, env=env, capture_output=True, text=True, cwd=tmp_path)
    assert result.stdout == f"{tmp_path}/.local/bin\n", result.stderr
