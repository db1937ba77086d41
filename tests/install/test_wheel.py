"""The plain wheel, from which the compiled wheel, the executable and the image take their files."""

import os
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

import pytest
from support.installed_artifacts import check_sdk_task, check_shell_tasks

ROOT = Path(__file__).parents[2]
BUILD = "from tools.binary.wheel import build_plain_wheel; print(*build_plain_wheel().glob('*.whl'))"

pytestmark = pytest.mark.server


@pytest.fixture(scope="module")
def wheel() -> str:
    command = [sys.executable, "tools/pip_settings.py", sys.executable, "-c", BUILD]
    return subprocess.check_output(command, cwd=ROOT, text=True).splitlines()[-1]


def test_it_has_every_shell_file(wheel: str) -> None:
    with zipfile.ZipFile(wheel) as archive:
        packed = {ROOT / name for name in archive.namelist() if name.endswith(".sh")}
    assert packed and packed == set(ROOT.glob("ffd/**/*.sh"))


def test_it_and_its_standalone_sdk_run_tasks_with_artifacts(wheel: str, tmp_path: Path) -> None:
    venv.create(tmp_path / "venv", symlinks=True)
    [packages] = tmp_path.glob("venv/lib/python*/site-packages")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(packages)
    # Borrow the dependencies. Python does not read that directory's own .pth files, so the checkout stays hidden.
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))

    def ffd(*arguments: str) -> str:
        env = {"HOME": str(tmp_path), "PATH": f"{tmp_path}/venv/bin:{os.defpath}"}
        result = subprocess.run(
            ["python3", "-m", "ffd", *arguments], cwd=tmp_path, env=env, capture_output=True, text=True
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    check_shell_tasks(ffd, tmp_path)
    check_sdk_task(ffd, tmp_path)
