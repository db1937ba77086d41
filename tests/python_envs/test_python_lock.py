"""Resolve requirements and build environments with the real uv."""

from __future__ import annotations

import base64
import os
import subprocess
import sys
import tempfile
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import uv
from tiny_wheels import publish, wheel

from ffd.errors import Refusal
from ffd.sdk import python_lock
from ffd.sdk.requirements_files import RequirementSources, logical_lines
from ffd.sdk.uv_runner import Uv, is_usable

PROJECT = """[project]
name = "mine"
version = "1"
requires-python = ">=3.9"
dependencies = ["top"]
optional-dependencies = {train = ["extra"]}
[dependency-groups]
dev = ["tool"]
"""


class Machine:
    """A snapshot in `root`, and a mirror with top 1.0 (which needs low), low 1.0 and 2.0, extra and tool."""

    def __init__(self, home: Path) -> None:
        self.home, self.root, self.index = home, home / "code", home / "index"
        self.root.mkdir()
        for name, version in (("low", "1.0"), ("low", "2.0"), ("extra", "1.0"), ("tool", "1.0")):
            publish(self.index, name, version)
        self.mirror = publish(self.index, "top", "1.0", "low")
        self.env = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "HOME": str(home), "UV_OFFLINE": "1"}

    def uv(self) -> Uv:
        return Uv(uv.find_uv_bin(), self.env, tempfile.mkdtemp(dir=self.home), self.mirror)

    def resolve(self, **request: object) -> str:
        return python_lock.resolve(self.uv(), request, str(self.root))

    def build(self, lock: str, *, is_reused: bool = False) -> Path:
        venv = Path(tempfile.mkdtemp(dir=self.home), "venv")
        python_lock.build(self.uv(), lock, str(self.root), str(venv), is_reused=is_reused)
        return venv

    def use_image(self, *wheels: Path) -> Path:
        """Make python3 a virtual environment with these packages, as in many images."""
        runner, image = self.uv(), self.home / "image"
        python = str(image / "bin/python") if image.exists() else runner.create_venv(str(image), "")
        runner.run("pip", "install", "--python", python, "--no-deps", "--no-index", *map(str, wheels))
        self.env["PATH"] = f"{image}/bin:{os.defpath}"
        return image

    def lock_project(self) -> None:
        (self.root / "pyproject.toml").write_text(PROJECT)
        self.uv().run("lock", "--default-index", self.mirror, cwd=str(self.root))


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def pins(lock: str) -> list[str]:
    return [line.split()[0] for line in logical_lines(lock) if not line.startswith("-")]


def output(*command: object) -> str:
    return subprocess.run([*map(str, command)], capture_output=True, text=True, check=True).stdout.strip()


def test_an_environment_has_the_locked_versions_working_commands_and_bytecode(machine: Machine) -> None:
    lock = machine.resolve(requirements=["top"], version="{}.{}".format(*sys.version_info))
    assert pins(lock) == ["low==2.0", "top==1.0"] and "--hash=sha256:" in lock and machine.mirror not in lock
    publish(machine.index, "low", "3.0")
    venv = machine.build(lock, is_reused=True)
    assert list(venv.rglob("low.*.pyc"))
    assert output(venv / "bin/python", "-c", "import low; print(low.VERSION)") == "2.0"
    assert output(venv / "bin/top") == str(venv)


def test_a_wheel_that_changed_on_the_index_is_refused(machine: Machine) -> None:
    lock = machine.resolve(requirements=["tool"])
    publish(machine.index, "tool", "1.0", "low")
    with pytest.raises(Refusal, match=r"(?i)hash mismatch"):
        machine.build(lock)


@pytest.mark.parametrize(
    ("request_", "message"),
    [
        ({"requirements": ["top", "low>5"]}, r"No solution found.* low"),
        ({"requirements": ["top=1"]}, r"(?i)parse"),
        ({"version": "3.99"}, r"3\.99"),
        ({"version": "3.99", "system_packages": True}, r"needs Python 3\.99, but `system_packages` uses"),
    ],
)
def test_a_mistake_gets_a_clear_error(machine: Machine, request_: dict[str, object], message: str) -> None:
    with pytest.raises(Refusal, match=message):
        machine.resolve(**request_)


def test_nested_files_and_local_wheels_work_and_their_content_is_part_of_the_lock(machine: Machine) -> None:
    wheel(machine.root / "conf/wheels", "low", "1.0")
    wheel(machine.root / "vendor", "own", "1.0", "low")
    (machine.root / "conf/base.txt").write_text("--no-index\n-f wheels  # beside this file\n")
    (machine.root / "requirements.txt").write_text("-r conf/base.txt\nvendor/own-1.0-py3-none-any.whl\n")
    lock = machine.resolve(requirements="requirements.txt")
    assert output(machine.build(lock) / "bin/python", "-c", "import own, low; print(low.VERSION)") == "1.0"
    assert machine.resolve(requirements="requirements.txt") == lock
    wheel(machine.root / "vendor", "own", "1.0", "low>0")
    assert machine.resolve(requirements="requirements.txt") != lock


def test_the_project_itself_is_not_installed(machine: Machine) -> None:
    (machine.root / "pyproject.toml").write_text(PROJECT)
    expected = ["extra==1.0", "low==2.0", "top==1.0"]
    assert pins(machine.resolve(requirements=["-e .[train]"])) == expected
    assert pins(machine.resolve(requirements="pyproject.toml", extras=["train"])) == expected


def test_a_project_gets_the_versions_of_uv_lock_unless_that_is_outdated(machine: Machine) -> None:
    machine.lock_project()
    publish(machine.index, "low", "3.0")
    assert pins(machine.resolve(project=".")) == ["low==2.0", "top==1.0"]
    venv = machine.build(machine.resolve(project=".", extras=["train"]))
    assert output(venv / "bin/python", "-c", "import extra, low; print(low.VERSION)") == "2.0"
    (machine.root / "pyproject.toml").write_text(PROJECT.replace('["top"]', "[]"))
    with pytest.raises(Refusal) as raised:
        machine.resolve(project=".")
    assert "run `uv lock`" in raised.value.hint


def test_system_packages_are_used_if_they_satisfy_the_requirements(machine: Machine) -> None:
    publish(machine.index, "tool", "1.0", "top")  # The index's build has a dependency that the image's lacks.
    stock = machine.home / "stock"
    image = machine.use_image(
        wheel(stock, "low", "1.5a0+vendor"), wheel(stock, "tool", "1.0", 'extra; extra == "more"')
    )
    resolve = partial(machine.resolve, system_packages=True)
    assert pins(resolve(requirements=["tool[more]"])) == ["extra==1.0"]
    assert pins(resolve(requirements=["low>=2"])) == ["low==2.0"]
    lock = resolve(requirements=["top"])
    assert pins(lock) == ["top==1.0"]
    venv = machine.build(lock)
    assert output(venv / "bin/python", "-c", "import top, low; print(low.__file__)").startswith(str(image))
    assert output(venv / "bin/tool") == str(venv)  # The image's commands see the environment's packages.
    machine.use_image(wheel(stock, "low", "2.0+cuda"))
    with pytest.raises(Refusal, match=r"low 1\.5a0\+vendor, which has changed"):
        machine.build(lock)
    machine.lock_project()
    assert pins(resolve(project=".")) == ["top==1.0"]


def test_a_private_index_is_read_afresh_and_its_password_stays_out_of_the_lock(machine: Machine) -> None:
    publish(machine.home / "private", "low", "0.5")
    password = "pw-4f1c9a"

    class Handler(SimpleHTTPRequestHandler):
        def send_head(self):
            if self.headers["Authorization"] == "Basic " + base64.b64encode(f"ci:{password}".encode()).decode():
                return super().send_head()
            return self.send_error(401)

        def end_headers(self):
            self.send_header("Cache-Control", "max-age=600")
            super().end_headers()

        def send_header(self, keyword, value):
            if keyword != "Last-Modified":  # It has a resolution of one second.
                super().send_header(keyword, value)

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=machine.home / "private")) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        machine.env |= {"TOKEN": password, "FFD_SECRET_NAMES": "TOKEN"}
        del machine.env["UV_OFFLINE"]
        requirements = [f"-i http://ci:${{TOKEN}}@127.0.0.1:{server.server_port}/", "low"]
        try:
            assert pins(machine.resolve(requirements=requirements)) == ["low==0.5"]
            publish(machine.home / "private", "low", "0.6")
            lock = machine.resolve(requirements=requirements)
            machine.env["UV_NO_CACHE"] = "1"
            venv = machine.build(lock)
        finally:
            server.shutdown()
    assert pins(lock) == ["low==0.6"] and password not in lock and (venv / "bin/low").exists()


def test_an_old_or_foreign_uv_is_not_used(tmp_path: Path) -> None:
    for name, content in {"old": "#!/bin/sh\necho uv 0.4.30\n", "foreign": "\x7fELF"}.items():
        (tmp_path / name).write_text(content)
        (tmp_path / name).chmod(0o755)
        assert not is_usable(str(tmp_path / name))
    assert is_usable(uv.find_uv_bin())


SNAPSHOT = {
    "a.txt": "-rsub/b.txt\n--constraint=c.txt \\\n\n# -r no.txt",
    "sub/b.txt": "-r ../a.txt\n-e lib",
    "c.txt": "",
    "lib": "",
    "x.whl": "",
    "pyproject.toml": 'dependencies = {file = ["c.txt"]}',
    "sub/pyproject.toml": "",
    "sub/uv.lock": 'source = { editable = "." }\nsource = { editable = "../lib" }\nsource = { registry = "https://a" }',
}


def sources(**request: object) -> RequirementSources:
    return RequirementSources(request, lambda path: SNAPSHOT[path].encode("utf-16"), SNAPSHOT.__contains__)


@pytest.mark.parametrize(
    ("request_", "files"),
    [
        ({"requirements": "a.txt"}, ["a.txt", "sub/b.txt", "lib", "c.txt"]),
        ({"requirements": ["a[b]>=1; os_name == 'a/b'", "b @ git+https://a/b", "/wheels/c.whl", "-f /wheels"]}, []),
        ({"requirements": ["x.whl", "lib[gpu] @ file://${PROJECT_ROOT}/lib ; python_version > '3'"]}, ["x.whl", "lib"]),
        ({"requirements": ["-e .[train]"]}, ["pyproject.toml", "c.txt"]),
        ({"project": "sub"}, ["sub/pyproject.toml", "sub/uv.lock", "lib"]),
    ],
)
def test_every_file_that_decides_the_result_is_found(request_: dict[str, object], files: list[str]) -> None:
    assert sources(**request_).files == files


@pytest.mark.parametrize(
    ("request_", "message"),
    [
        ({"requirements": "typo.txt"}, "python.requirements refers to typo.txt, which is not in the code snapshot"),
        ({"requirements": ["-e ../other"]}, "refers to ../other"),
        ({"project": "."}, "python.project needs uv.lock"),
    ],
)
def test_a_file_outside_the_snapshot_is_refused(request_: dict[str, object], message: str) -> None:
    with pytest.raises(Refusal, match=message):
        sources(**request_)
