"""Read uv's settings from any valid TOML, also in the standalone SDK, and tolerate invalid files."""

import base64
import subprocess
import sys

import pytest
from support.servers.python39 import python39

from ffd.errors import Refusal
from ffd.host.sdk_files import sdk_files
from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import sdk_map
from ffd.runner.python_env.project_commands import declared_commands
from ffd.runner.python_env.requirements_files import RequirementSources
from ffd.runner.python_env.uv_settings import UvSettings, build_paths

MEMBERS = 'members = ["libs/[a-z]*", "x"]'
TOML_1_1 = f"[tool.uv]\nworkspace = {{\n  {MEMBERS},\n}}\n"


@pytest.mark.parametrize(
    "text", [f"\ufeff[tool.uv.workspace]\r\n{MEMBERS}\r\n", f"tool = {{uv.workspace.{MEMBERS}}}", TOML_1_1]
)
def test_members_are_found_in_each_notation(text):
    settings = UvSettings(text)
    assert (settings.members, settings.configures_pip) == (["libs/[a-z]*", "x"], False)


@pytest.mark.parametrize(
    "text",
    ["[tool.uv", "tool = 1\nproject = []", "tool.uv.sources = 3\nproject.scripts = 4", "a = " + "[" * 5000],
    ids=["syntax", "tables", "values", "nesting"],
)
def test_invalid_files_name_nothing(text, tmp_path):
    (tmp_path / "pyproject.toml").write_text(text)
    (tmp_path / "setup.cfg").write_text(text)
    assert UvSettings(text).locations == build_paths("pyproject.toml", text) == []
    assert declared_commands(tmp_path) == {}


def test_invalid_settings_are_passed_to_uv():
    files = {"requirements.txt": b"low", "uv.toml": b"index-url = oops"}
    sources = RequirementSources({"requirements": "requirements.txt"}, files.__getitem__, files.__contains__)
    assert (sources.settings, sources.files) == (".", list(files))


def test_an_invalid_workspace_root_is_named():
    files = {"app/pyproject.toml": b"", "uv.lock": b"", "pyproject.toml": b"[tool.uv.workspace\n"}
    with pytest.raises(Refusal, match=r"^pyproject.toml: invalid TOML: .*line 1"):
        RequirementSources({"project": "app"}, files.__getitem__, files.__contains__)


@pytest.mark.ci_cases(0)
@pytest.mark.parametrize("is_oldest", [False, pytest.param(True, marks=pytest.mark.server)])
def test_the_zipped_sdk_has_a_private_parser(is_oldest, tmp_path):
    (tmp_path / "sdk.zip").write_bytes(base64.b64decode(sdk_map()["binaryData"]["sdk.zip"]))
    (tmp_path / "tomli.py").write_text("OWNER = 'user'")
    code = (
        "import sys; sys.path.insert(0, 'sdk.zip'); from ffd.runner.python_env.uv_settings import UvSettings;"
        "print(*UvSettings(sys.argv[1]).members); import tomli; print(tomli.OWNER)"
    )
    command = [python39() if is_oldest else sys.executable, "-ES", "-c", code, TOML_1_1]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == "libs/[a-z]* x\nuser\n"
    assert b"MIT License" in sdk_files()["_tomli/LICENSE"]
