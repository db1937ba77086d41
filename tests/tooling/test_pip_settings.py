"""uv finds the packages that pip would find."""

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from uv import find_uv_bin

from tools import pip_settings


@pytest.fixture(scope="module")
def python_with_pip(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("venv")
    subprocess.run([sys.executable, "-m", "venv", directory], check=True)
    return directory / "bin/python"


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "variables", "version"),
    [
        ("[global]\nindex-url = {url}/1", {"PIP_QUIET": "1"}, 1),
        ("[install]\nindex-url = {url}/1\n[global]\nindex-url = {url}/2", {}, 1),
        ("[install]\nindex-url = {url}/2", {"PIP_INDEX_URL": "{url}/1"}, 1),
        ("[global]\nindex-url = {url}/2", {"UV_DEFAULT_INDEX": "{url}/1"}, 1),
        ("[global]\nindex-url = {url}/1\nextra-index-url =\n {url}/2\n {url}/3\ntrusted-host = a:1 b", {}, 3),
        ("[global]\nindex-url = {url}/3\nno-index = yes", {"PIP_FIND_LINKS": "missing 1/demo 2/demo"}, 2),
    ],
)
def test_uv_uses_pips_indexes(
    python_with_pip: Path, tmp_path: Path, config: str, variables: dict, version: int
) -> None:
    for index in "123":  # Each index has one version of the package.
        path = tmp_path / index / f"demo/demo-{index}-py3-none-any.whl"
        path.parent.mkdir(parents=True)
        path.with_name("index.html").write_text(f'<a href="{path.name}">{path.name}</a>')
        with zipfile.ZipFile(path, "w") as wheel:
            wheel.writestr(f"demo-{index}.dist-info/METADATA", f"Metadata-Version: 2.1\nName: demo\nVersion: {index}\n")
    (tmp_path / "pip.conf").write_text(config.format(url=tmp_path.as_uri()))
    env = {"HOME": str(tmp_path), "PATH": os.defpath, "PIP_CONFIG_FILE": str(tmp_path / "pip.conf")}
    env |= {name: value.format(url=tmp_path.as_uri()) for name, value in variables.items()}
    install = [find_uv_bin(), "pip", "install", "--offline", "--dry-run", "--python", python_with_pip, "demo"]
    command = [python_with_pip, pip_settings.__file__, *install]
    assert f"+ demo=={version}" in subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True).stderr


def test_connection_settings_override_general_variables_but_not_those_of_uv() -> None:
    settings = {"cert": "/my ca.pem", "timeout": "30.0", "retries": "9", "trusted-host": "\na\nb:8", "user": "1"}
    assert pip_settings.uv_environment(settings, {"SSL_CERT_FILE": "/all.pem", "UV_HTTP_RETRIES": "1"}) == {
        "SSL_CERT_FILE": "/my ca.pem",
        "UV_HTTP_RETRIES": "1",
        "UV_HTTP_TIMEOUT": "30",
        "UV_INSECURE_HOST": "a b:8",
    }
