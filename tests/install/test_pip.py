"""Installing with pip, from the compiled wheel and from a git URL. `./dev test-binary` runs these tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.doc_pages import write_readme_files
from support.installed_artifacts import check_shell_tasks

from tools.binary.toolchain import build_toolchain
from tools.binary.wheel import build_wheel

ROOT = Path(__file__).parents[2]

pytestmark = [
    pytest.mark.full,
    pytest.mark.server,
    pytest.mark.skipif("FFD_BINARY" not in os.environ, reason="run ./dev test-binary"),
]


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_a_new_environment_runs_the_example(tmp_path: Path, source: str) -> None:
    """The git URL installs the last commit, without uncommitted changes."""
    if source == "wheel":
        toolchain = build_toolchain()
        [package] = build_wheel(toolchain).glob("*.whl")
        python, core = toolchain / "env/bin/python", "compiled core"
    else:
        python, package, core = sys.executable, f"git+{ROOT.as_uri()}", "plain Python core"
    subprocess.run([python, "-m", "venv", tmp_path], check=True)
    subprocess.run([tmp_path / "bin/pip", "install", "--quiet", "--no-compile", package], check=True)

    def ffd(*arguments: str | Path) -> str:
        env = {"HOME": str(tmp_path), "PATH": os.defpath}
        return subprocess.check_output([tmp_path / "bin/ffd", *arguments], cwd=tmp_path, env=env, text=True)

    assert ffd("version").endswith(f", {core}\n")
    assert "python-workflows" in ffd("docs")
    assert "ffd docs logs" in ffd("docs", "--grep", "task logs")
    ffd("run", ROOT / "config/examples/pipeline.yaml")
    assert "succeeded" in ffd("get", "pipeline")
    write_readme_files(tmp_path / "job")
    ffd("run", "job/train.yaml", "--pretend", "2x8:H100")
    assert {"train#1:1 | step 100 loss 0.01", "report#1 | final loss 0.01"} <= set(ffd("logs", "llm.1").splitlines())
    check_shell_tasks(ffd, tmp_path)
