"""The files that a task's own Python runs keep to the syntax of Python 3.9."""

import json
import subprocess
import tomllib
from pathlib import Path

import pytest
from support.servers.python39 import python39

from ffd.api.operations.stack_capture import PROBE_MODULES
from ffd.host.sdk_files import sdk_files
from ffd.plugins.runtime import stack_hook
from ffd.plugins.runtime.sender_program import sender_program

ROOT = Path(__file__).parents[2]
COMPILE = "import json, sys\nfor name, source in json.load(sys.stdin).items(): compile(source, name, 'exec')"


def listed_files() -> dict[str, str]:
    """Return the text of each file that ruff keeps to Python 3.9, by path."""
    patterns = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["per-file-target-version"]
    paths = []
    for pattern in patterns:
        start, _, rest = pattern.partition("{")
        choices, _, end = rest.partition("}")
        for choice in choices.split(","):
            found = list(ROOT.glob(start + choice + end))
            assert found, f"{pattern} names a missing file"
            paths += found
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths if path.suffix == ".py"}


def sent_texts() -> dict[str, str]:
    """Return the programs and modules that the runtimes give to a task's Python."""
    files = {f"ffd/{name}": content for name, content in sdk_files().items() if name.endswith(".py")}
    files |= {f"recorder/{name}": content for name, content in stack_hook.recorder_files().items()}
    files |= {f"submitted/{name}": content for name, content in stack_hook.submitted_files().items()}
    files["stack hook"] = stack_hook.hook_source(is_beside_sdk=True).encode()
    files["sender"] = sender_program("", "", (), ())
    for module in (*PROBE_MODULES, "ffd.plugins.runtime.sdk_loader"):
        files[module] = (ROOT / f"{module.replace('.', '/')}.py").read_bytes()
    return {name: content.decode() for name, content in files.items()}


def test_ruff_knows_every_file_that_is_sent_to_tasks():
    sent = sent_texts().values()
    starts = {text[:200] for text in sent}
    sources = {str(path.relative_to(ROOT)): path.read_text() for path in ROOT.glob("ffd/**/*.py")}
    copied = {name for name, text in sources.items() if text and text[:200] in starts}
    assert {"ffd/host/read_recorder.py", "ffd/plugins/runtime/file_sender.py"} <= copied
    assert not copied - listed_files().keys()


@pytest.mark.server
def test_the_files_compile_on_python_3_9():
    texts = json.dumps(listed_files() | sent_texts())
    done = subprocess.run([python39(), "-I", "-c", COMPILE], input=texts, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
