"""Loading shell code from `.sh` files."""

import subprocess
import sys
from pathlib import Path

import pytest

from ffd.host.sdk_files import sdk_archive, sdk_files
from ffd.portable.shell_files import load_shell
from ffd.runner.python_env.install import PIP_SCRIPT


def load(directory: Path, text: str, **values: object) -> str:
    (directory / "a.sh").write_text(text)
    return load_shell(str(directory / "module.py"), "a.sh", **values)


def test_only_comment_lines_and_blank_lines_are_removed(tmp_path: Path) -> None:
    text = "#!/bin/sh\n# One\n#\n\n  # Two\n  echo $# ${1#a} ' # b'\n"
    assert load(tmp_path, text) == "#!/bin/sh\n  echo $# ${1#a} ' # b'\n"


def test_values_are_inserted_as_they_are(tmp_path: Path) -> None:
    assert load(tmp_path, "__WAIT_S__ __B__ __init__", WAIT_S=2, B=r"\1 __B__") == "2 \\1 __B__ __init__\n"


def test_a_placeholder_needs_a_value(tmp_path: Path) -> None:
    with pytest.raises(KeyError, match="WAIT_S"):
        load(tmp_path, "sleep __WAIT_S__")


@pytest.mark.process
@pytest.mark.slow
def test_a_file_is_read_from_the_archive_that_pods_mount(tmp_path: Path) -> None:
    (tmp_path / "sdk.zip").write_bytes(sdk_archive(sdk_files()))
    program = "import sys; sys.path += sys.argv[1:]; from ffd.runner.python_env.install import *; print(PIP_SCRIPT)"
    output = subprocess.check_output([sys.executable, "-I", "-S", "-c", program, tmp_path / "sdk.zip"], text=True)
    assert output == f"{PIP_SCRIPT}\n"
