"""The script at the start of the single executable, packed with a small stand-in for Python."""

import os
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from support.servers.lifecycle import installed

from ffd import __version__
from tools.binary import build
from tools.steps import Unavailable

pytestmark = pytest.mark.server

TOOLS = ("chmod", "cksum", "gzip", "mkdir", "mktemp", "mv", "rm", "sync", "tail", "touch", "uname")
# The stand-in passes the launcher's glibc check. Otherwise it drops `-I -m ffd` and runs the arguments.
PYTHON = '#!/bin/sh\n[ "$2" != -S ] || exit {check}\nshift 3\nexec "$@"\n'


def pack(directory: Path, check: int = 0) -> Path:
    def install(cache: Path) -> None:
        try:
            program = build.find_makeself(cache)
        except Unavailable as error:
            raise OSError(error) from None
        cache.mkdir(exist_ok=True)
        (cache / "program").symlink_to(program)

    python = directory / "root/bin/python3"
    python.parent.mkdir(parents=True)
    python.write_text(PYTHON.format(check=check))
    python.chmod(0o755)
    build.pack(directory, (installed("makeself", "program", install) / "program").resolve(), directory / "root")
    return directory / "ffd"


@pytest.fixture(scope="module")
def executable(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return pack(tmp_path_factory.mktemp("packed"))


class Machine:
    """A home directory, and a PATH with only the tools that the script needs. Every run of `tar` is counted."""

    def __init__(self, directory: Path) -> None:
        self.home, self.bin, self.tar_runs = directory / "my home", directory / "bin", directory / "tar-runs"
        self.home.mkdir()
        self.bin.mkdir()
        self.bundles = self.home / ".local/share/ffd/bundles"
        self.env = {"HOME": str(self.home), "PATH": str(self.bin)}
        for tool in (*TOOLS, "flock"):
            (self.bin / tool).symlink_to(shutil.which(tool))
        self.after_tar("true")

    def after_tar(self, command: str) -> None:
        count = f"echo >>{shlex.quote(str(self.tar_runs))}"
        (self.bin / "tar").write_text(f'#!/bin/sh\n{count}\n{shutil.which("tar")} "$@" && {command}\n')
        (self.bin / "tar").chmod(0o755)

    def start(self, *command: str | bytes | Path) -> subprocess.Popen[bytes]:
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return subprocess.Popen(command, env=self.env, cwd=self.home, umask=0, start_new_session=True, **pipes)

    def run(self, *command: str | bytes | Path, stdin: bytes = b"") -> tuple[int, bytes, bytes]:
        process = self.start(*command)
        output, errors = process.communicate(stdin)
        return process.returncode, output, errors

    def unpacked(self) -> list[str]:
        return sorted(path.name for path in self.bundles.iterdir() if path.name != ".lock")


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_the_program_gets_the_callers_process_unchanged(executable: Path, machine: Machine, shell: str) -> None:
    machine.env |= {"work": "a", "tool": "b", "GZIP": "-x", "TAR_OPTIONS": "--bad", "LD_LIBRARY_PATH": "/opt/cuda"}
    script = '/usr/bin/env | /usr/bin/sort; umask; /bin/cat; /bin/ls /proc/self/fd; printf "[%s]" "$@"; exit 42'
    command = ("/bin/sh", "-c", script, "sh", "two words", "", "*", "--help", b"\xff")
    shell = shutil.which(shell)
    expected = machine.run(shell, "-c", 'exec "$@"', "sh", *command, stdin=b"input")
    assert expected[0] == 42
    for _ in ("unpacks", "is unpacked"):
        assert machine.run(shell, executable, *command, stdin=b"input") == expected
    process = machine.start(shell, executable, "/bin/sh", "-c", "echo $$")
    assert int(process.communicate()[0]) == process.pid
    assert machine.tar_runs.read_text() == "\n"


@pytest.mark.parametrize("has_flock", [True, False])
def test_concurrent_first_runs_share_one_directory(executable: Path, machine: Machine, has_flock: bool) -> None:
    if not has_flock:
        (machine.bin / "flock").unlink()
    processes = [machine.start(executable, "/bin/echo", "ok") for _ in range(8)]
    assert [process.communicate() for process in processes] == [(b"ok\n", b"")] * 8
    assert len(machine.unpacked()) == 1
    assert machine.tar_runs.read_text() == "\n" or not has_flock


@pytest.mark.parametrize("interruption", ["kill -KILL 0", "kill -INT 0", "false"])
def test_the_next_run_recovers_from_an_interruption(executable: Path, machine: Machine, interruption: str) -> None:
    machine.after_tar(interruption)
    code, output, _ = machine.run(executable, "/bin/echo", "ok")
    assert code != 0 and output == b""
    assert [name[:8] for name in machine.unpacked()] == ([".partial"] if code == -signal.SIGKILL else [])

    machine.after_tar("true")
    assert machine.run(executable, "/bin/echo", "ok") == (0, b"ok\n", b"")
    [name] = machine.unpacked()
    assert name.startswith(f"{__version__}-")


def test_each_build_has_its_own_private_directory(executable: Path, machine: Machine, tmp_path: Path) -> None:
    machine.bundles.mkdir(parents=True)
    machine.bundles.chmod(0o777)
    (tmp_path / "other/root").mkdir(parents=True)
    (tmp_path / "other/root/change").touch()
    for file in (executable, pack(tmp_path / "other")):
        assert machine.run(file, "/bin/true")[0] == 0
    assert len(machine.unpacked()) == 2
    assert machine.bundles.stat().st_mode & 0o777 == 0o700


def test_xdg_data_home_replaces_home(executable: Path, machine: Machine, tmp_path: Path) -> None:
    del machine.env["HOME"]
    assert b"set HOME or XDG_DATA_HOME" in machine.run(executable, "/bin/true")[2]
    machine.env["XDG_DATA_HOME"] = str(tmp_path / "data")
    assert machine.run(executable, "/bin/true")[0] == 0
    assert list(tmp_path.glob("data/ffd/bundles/*/bin/python3"))


@pytest.mark.skipif(os.getuid() != 0, reason="only root can give a directory to another user")
def test_another_users_directory_is_refused(executable: Path, machine: Machine) -> None:
    assert machine.run(executable, "/bin/true")[0] == 0
    os.chown(machine.bundles, 12345, 12345)
    code, _, errors = machine.run(executable, "/bin/true")
    assert code == 7 and b"belongs to another user" in errors


def test_errors_say_what_to_do_and_leave_nothing(executable: Path, machine: Machine, tmp_path: Path) -> None:
    def error_of(path: Path) -> str:
        code, _, errors = machine.run(path, "/bin/true")
        assert code == 7 and b"\nhint: " in errors and machine.unpacked() == []
        return errors.decode()

    truncated = Path(shutil.copy(executable, tmp_path))
    os.truncate(truncated, truncated.stat().st_size - 1)
    assert "is damaged" in error_of(truncated)
    assert "needs glibc 2.28 or newer" in error_of(pack(tmp_path / "unusable", check=1))
    (machine.bin / "tar").unlink()
    assert "needs tar" in error_of(executable)
