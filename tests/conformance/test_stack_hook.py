"""The `sitecustomize` module for `ffd stack`: which tasks get it, and that a program cannot tell that it ran.

Set FFD_TASK_PYTHON to test with another interpreter, of any version.
"""

import base64
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.conformance.runtime_worlds import launch_of

from ffd.core.effects import Staging
from ffd.plugins.runtime import stack_hook
from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import sdk_map
from ffd.plugins.runtime.local.sdk_copy import SdkCopy
from ffd.plugins.support import py_spy
from ffd.testing.conformance.runtime import attempt_of

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"), pytest.mark.process]
PYTHON = os.environ.get("FFD_TASK_PYTHON", sys.executable)
OBSERVER = """
import os, sys
print(sorted(name for name in sys.modules), getattr(sys.modules.get("sitecustomize"), "__file__", None))
print([entry for entry in sys.path if entry != os.environ["IGNORED"]], os.open(os.devnull, os.O_RDONLY))
import signal
print([signal.getsignal(number) for number in range(1, 32)], signal.signal.__name__, signal.signal.__doc__)
print(signal.signal(signal.SIGURG, lambda *_: sys.stdout.write("handled")))
os.kill(os.getpid(), signal.SIGURG)
try:
    signal.signal(signal.SIGKILL, signal.SIG_IGN)
except Exception as error:
    print(repr(error))
"""
OWN_MODULES = {
    "none": None,
    "plain": "import sys; print(__name__); sys.path.append('/added')",
    "handler": "import signal; signal.signal(signal.SIGURG, signal.SIG_IGN)",
    "broken": "import no_such_module",
}


@pytest.mark.parametrize("is_beside_sdk", [False, True])
@pytest.mark.parametrize("own", OWN_MODULES)
def test_a_program_sees_the_same_with_the_hook(tmp_path: Path, own: str, is_beside_sdk: bool) -> None:
    hook, mine = tmp_path / "hook", tmp_path / "mine"
    for directory, text in ((hook, stack_hook.hook_source(is_beside_sdk=is_beside_sdk)), (mine, OWN_MODULES[own])):
        directory.mkdir()
        if text:
            (directory / "sitecustomize.py").write_text(text)

    def observe(path: str) -> tuple[int, str, str]:
        env = {"PYTHONPATH": path, "IGNORED": str(hook) if is_beside_sdk else "-"}
        result = subprocess.run([PYTHON, "-B", "-Werror", "-c", OBSERVER], env=env, capture_output=True, text=True)
        return result.returncode, result.stdout, result.stderr

    by_hand = observe(str(mine))
    assert by_hand[0] == 0 and "handled" in by_hand[1]
    assert observe(f"{hook}:{mine}") == by_hand


def test_a_hidden_sitecustomize_in_a_pod_can_import_the_sdk(tmp_path: Path) -> None:
    for name in ("sdk", "image"):
        (tmp_path / name).mkdir()
    for name, text in sdk_map()["data"].items():
        (tmp_path / "sdk" / name).write_text(text)
    (tmp_path / "sdk/sdk.zip").write_bytes(base64.b64decode(sdk_map()["binaryData"]["sdk.zip"]))
    (tmp_path / "image/sitecustomize.py").write_text("import ffd")
    program = "import site, sys; site.execsitecustomize(); sys.modules['ffd']; import ffd.errors; print(ffd.__file__)"
    env = {"PYTHONPATH": f"{tmp_path}/sdk:{tmp_path}/image"}
    output = subprocess.check_output([sys.executable, "-Sc", program], env=env, cwd=tmp_path, text=True)
    assert output == f"{tmp_path}/sdk/sdk.zip/ffd/__init__.py\n"


@pytest.mark.parametrize(
    ("is_readable", "fields", "before", "after"),
    [
        (True, {}, None, None),
        (False, {}, None, "HOOK"),
        (False, {"script": "echo $PYTHONPATH"}, "/mine", "HOOK:/mine"),
        (False, {"script": "PYTHONPATH=${PYTHONPATH:-src} python train.py"}, None, None),
        (False, {"files": {"go.sh": "echo ${PYTHONPATH:-src}"}}, None, None),
        (False, {"script": "echo $PYTHONPATH", "staging": Staging(code="0" * 64)}, None, "HOOK"),
    ],
)
def test_a_local_task_gets_the_hook_only_where_it_is_needed_and_safe(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_readable: bool,
    fields: dict[str, Any],
    before: str | None,
    after: str | None,
) -> None:
    monkeypatch.setattr(py_spy, "is_allowed", lambda: is_readable)
    monkeypatch.setattr(py_spy, "installed_path", lambda: "/bin/py-spy")
    launch = launch_of(attempt_of("a"), **fields)
    env = {"PYTHONPATH": before} if before else {}
    SdkCopy().add_stack_hook(str(tmp_path), launch, env)
    hooks = [str(path.parent) for path in tmp_path.glob("sdk-*/hook/sitecustomize.py")]
    assert env.get("PYTHONPATH") == (after and after.replace("HOOK", hooks[0]))


@pytest.mark.parametrize(
    ("command", "name", "text", "has_loader"),
    [
        ("bash job.sh", "job.sh", "export PYTHONPATH=${PYTHONPATH:-src}", False),
        ("./job", "job", ': "${PYTHONPATH:="$PWD"}"', False),
        ("sh outer.sh", "env.sh", "PYTHONPATH=${PYTHONPATH-src}", False),
        ("make train", "Makefile", "export PYTHONPATH ?= src", False),
        ("make -f gpu train", "gpu", "PYTHONPATH?=src", False),
        ("python train.py", "Makefile", "export PYTHONPATH ?= src", True),
        ("bash job.sh", "job.sh", "export PYTHONPATH=src:$PYTHONPATH", True),
        ("bash job.sh", "job.sh", "export PYTHONPATH=src:${PYTHONPATH:-}", True),
        ("bash job.sh", "job.sh", 'export PYTHONPATH=src:${PYTHONPATH:-""}', True),
        ("bash job.sh", "job.sh", "export PYTHONPATH=src${PYTHONPATH:+:$PYTHONPATH}", True),
        ("bash job.sh", "job.sh", "# export PYTHONPATH=${PYTHONPATH:-src}", True),
    ],
)
def test_a_script_file_loses_the_sdk_only_if_it_gives_the_python_path_a_default(
    tmp_path: Path, command: str, name: str, text: str, has_loader: bool
) -> None:
    (tmp_path / "outer.sh").write_text('. "$(dirname "$0")/env.sh"')
    (tmp_path / name).write_text(text)
    for fields in ({"script": command}, {"script": "", "argv": tuple(command.split())}):
        env: dict[str, str] = {}
        launch = launch_of(attempt_of("a"), base_dir=str(tmp_path), **fields)
        SdkCopy().add_loader(str(tmp_path), launch, env, has_image=False)
        assert ("PYTHONPATH" in env) == has_loader


@pytest.mark.parametrize(
    ("line", "imports", "is_installed"),
    [
        ('export PYTHONPATH="${PYTHONPATH:-.}:src"', "ffd, mine", False),
        ('echo "path: ${PYTHONPATH:-<unset>}"', "ffd", False),
        ("export PYTHONPATH=${PYTHONPATH:-src}", "ffd, mine", False),
        ("export PYTHONPATH=${PYTHONPATH:-src}", "ffd, mine", True),
        ("export PYTHONPATH=${PYTHONPATH:-$PWD/src}", "ffd, mine", True),
        ('export PYTHONPATH=${PYTHONPATH:-src}; test -d "$PYTHONPATH"', "mine", False),
        ("dirs=${PYTHONPATH:-src}; export PYTHONPATH=$dirs", "mine", False),
        ('[ -z "$PYTHONPATH" ] && export PYTHONPATH=src', "ffd, mine", False),
        ('if [ -z "${PYTHONPATH:-}" ]; then\n  export PYTHONPATH="$PWD/src"\nfi', "mine", False),
        ('[ -z "$PYTHONPATH" ] && export PYTHONPATH=$PWD/src', "ffd, mine", True),
        ('if [ -z "$PYTHONPATH" ]; then PYTHONPATH=$PWD/src; else PYTHONPATH=src:$PYTHONPATH; fi', "mine", False),
    ],
)
def test_a_program_finds_both_ffd_and_the_default_python_path(
    tmp_path: Path, line: str, imports: str, is_installed: bool
) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src/mine.py").touch()
    (tmp_path / "train.py").write_text(f"import {imports}")
    options = "" if is_installed else "-S"
    (tmp_path / "job.sh").write_text(f'set -e\n{line}\n"$PYTHON" {options} train.py')
    env = {"PYTHON": sys.executable}
    launch = launch_of(attempt_of("a"), base_dir=str(tmp_path), script="sh job.sh")
    SdkCopy().add_loader(str(tmp_path), launch, env, has_image=False)
    assert subprocess.run(["/bin/sh", "job.sh"], env=env, cwd=tmp_path, check=False).returncode == 0


@pytest.mark.parametrize(("scope", "user", "is_allowed"), [(None, 7, True), (0, 7, True), (1, 7, False), (3, 0, False)])
def test_yama_decides_whether_py_spy_can_be_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, scope: int | None, user: int, is_allowed: bool
) -> None:
    if scope is not None:
        (tmp_path / "scope").write_text(f"{scope}\n")
    monkeypatch.setattr(py_spy, "PTRACE_SCOPE", str(tmp_path / "scope"))
    monkeypatch.setattr(os, "geteuid", lambda: user)
    assert py_spy.is_allowed() == is_allowed
