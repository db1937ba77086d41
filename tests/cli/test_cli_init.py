"""Tests of `ffd init`: the file that it writes is valid, fits the project, and replaces nothing."""

import os
import re
from pathlib import Path

import pytest
import yaml
from support.cli.cli_network import Ffd

PROJECT = '[project]\nname = "p"\n'


def write(files: dict[str, str]) -> None:
    for name, content in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(content)


@pytest.mark.parametrize(
    ("files", "python", "command"),
    [
        ({}, None, "ls"),
        ({"a.py": "", "b.py": "", "pyproject.toml": "[tool.ruff]"}, None, "ls"),
        ({"my: script.py": "", "setup.py": "", "pyproject.toml": "not toml"}, None, "python3 'my: script.py'"),
        (
            {"train.py": "", "main.py": "", "requirements.txt": ""},
            {"requirements": "requirements.txt"},
            "python train.py",
        ),
        ({"run.sh": "", "pyproject.toml": PROJECT}, {"requirements": "pyproject.toml"}, "bash run.sh"),
        (
            {"src/p/__init__.py": "", "src/p/train.py": "", "pyproject.toml": PROJECT, "uv.lock": ""},
            {"project": "."},
            "python -m p.train",
        ),
    ],
)
def test_workflow_fits_the_project(ffd: Ffd, files: dict[str, str], python: dict | None, command: str) -> None:
    write(files)
    assert ffd("init").exit_code == 0
    document = yaml.safe_load(Path("workflow.yaml").read_text())
    assert (document["name"], document["code"]) == ("work", ".")
    assert document.get("defaults", {}).get("python") == python
    assert document["tasks"] == {"main": {"run": command}}
    assert ffd("lint", "workflow.yaml").output == "workflow.yaml: valid\n"


@pytest.mark.parametrize("name", ["poetry.lock", "environment.yml"])
def test_the_file_of_another_package_manager_is_named(ffd: Ffd, name: str) -> None:
    write({name: ""})
    said = ffd("init").output
    assert f"ffd cannot read {name}" in said and "found no Python requirements" not in said


def test_commented_examples_are_valid(ffd: Ffd) -> None:
    ffd("init")
    text = re.sub(r"(?m)^( *)# (?= *[a-z_.]+:( |$))", r"\1", Path("workflow.yaml").read_text())
    assert set(yaml.safe_load(text)["tasks"]) == {"main", "evaluate", "sweep"}
    assert yaml.safe_load(text)["tasks"]["main"].keys() >= {"checkpoint", "timeout", "metrics"}
    assert ffd("lint", "-", input=text).output == "<stdin>: valid\n"


def test_what_cannot_be_sent_is_excluded(ffd: Ffd, home: Path) -> None:
    write({"train.py": "", "data/[raw]/big.bin": "", "data/labels.txt": ""})
    os.truncate("data/[raw]/big.bin", 100 << 20)
    Path("scratch").symlink_to(home)
    assert "left out data/[raw]/: too large to send" in ffd("init").output
    listing = ffd("code", "ls", "workflow.yaml")
    assert listing.exit_code == 0 and "2 files, 0 B" in listing.output


def test_existing_file_is_kept(ffd: Ffd) -> None:
    write({"workflow.yaml": "mine"})
    Path("link.yaml").symlink_to("absent")
    for name in ("workflow.yaml", "link.yaml"):
        result = ffd("init", name)
        assert result.exit_code == 7 and "already exists" in result.output
    assert Path("workflow.yaml").read_text() == "mine" and not Path("absent").exists()
