"""The single executable, on a machine that has no Python and the oldest supported glibc, and on this machine.

`./dev test-binary` builds the executable and runs these tests.
"""

import json
import os
import platform
import shutil
import signal
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from support.doc_pages import write_readme_files
from support.e2e.ssh_scenario import TASK, Ssh, check_context, needs_openssh
from support.installed_artifacts import check_sdk_task, check_shell_tasks
from support.servers.certificates import write_certificate
from support.servers.lifecycle import from_conda_forge, installed
from support.waiting import eventually
from support.web.installed_pages import FETCH, page_digests

ROOT = Path(__file__).parents[2]
BINARY = os.environ.get("FFD_BINARY", "")
GLIBC = "2.28"
TIMEOUT_S = 180
# Run the arguments after the first two in the root $1, with $2 as /work and $2/etc as /etc.
ENTER = """
mount --rbind /proc "$1/proc"; mount --rbind /dev "$1/dev"
mount --bind "$2" "$1/work"; mount --bind "$2/etc" "$1/etc"; mount --bind "$2/tmp" "$1/tmp"
root=$1; shift 2; exec unshare --root="$root" --wd=/work "$@"
"""

pytestmark = [
    pytest.mark.full,  # CI does not build the executable.
    pytest.mark.server,
    pytest.mark.skipif(not BINARY, reason="the executable is not built; run ./dev test-binary"),
]


class Machine:
    """Runs commands in `directory`, which they see as `home`. `prefix` is the command that enters the machine."""

    def __init__(self, directory: Path, home: str, prefix: Sequence[str] = ()) -> None:
        self.directory, self.prefix, self.ffd = directory, prefix, f"{home}/ffd"
        self.env = {"HOME": home, "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8"}
        shutil.copy(BINARY, directory / "ffd")

    def start(self, *command: str) -> subprocess.Popen[str]:
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen([*self.prefix, *command], cwd=self.directory, env=self.env, **options)

    def run(self, *command: str, code: int = 0) -> str:
        process = self.start(*command)
        output = process.communicate(timeout=TIMEOUT_S)[0]
        assert process.returncode == code, output
        return output

    def __call__(self, *arguments: str, code: int = 0) -> str:
        return self.run(self.ffd, *arguments, code=code)

    @contextmanager
    def serving(self, ready: str, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        """Run ffd in the background, and enter the block once it has printed `ready`."""
        with self.start(self.ffd, *arguments) as process:
            try:
                lines = []
                while not lines or ready not in lines[-1]:
                    lines.append(process.stdout.readline())
                    assert lines[-1], "".join(lines)
                yield process
            finally:
                process.terminate()
                process.communicate(timeout=TIMEOUT_S)

    def write(self, name: str, tasks: dict[str, object], **fields: object) -> str:
        (self.directory / f"{name}.json").write_text(json.dumps({"name": name, "tasks": tasks, **fields}))
        return f"{name}.json"

    def bundle(self) -> str:
        return json.loads(self("version", "-o", "json"))["bundle_dir"]


def install_root(root: Path) -> None:
    """Make a root file system with only glibc, bash, coreutils, tar and gzip."""
    conda = {"x86_64": "64", "aarch64": "aarch64"}[platform.machine()]
    packages = ("bash", "coreutils", "gzip", "tar", f"sysroot_linux-{conda}={GLIBC}")
    from_conda_forge(root / "usr", "--relocate-prefix", "/usr", *packages)
    [libc] = root.glob("usr/*-conda-linux-gnu/sysroot/lib64/libc.so.6")
    for name in ("lib", "lib64"):
        (root / name).symlink_to(libc.parent.relative_to(root))
    for name in ("dev", "etc", "proc", "tmp", "work"):
        (root / name).mkdir()
    (root / "bin").symlink_to("usr/bin")
    if not (root / "usr/bin/sh").exists():
        (root / "usr/bin/sh").symlink_to("bash")


@pytest.fixture(scope="module")
def bare(tmp_path_factory: pytest.TempPathFactory) -> Machine:
    """Provide a machine without Python, CA certificates, time zones or a user database."""
    unshare = ("unshare", "--mount") if os.getuid() == 0 else ("unshare", "--mount", "--map-root-user")
    if subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("cannot create a mount namespace")
    root, directory = installed(f"glibc-{GLIBC}-root", "bin/sh", install_root), tmp_path_factory.mktemp("bare")
    assert not list(root.glob("usr/bin/python*"))
    for name in ("etc", "tmp"):
        (directory / name).mkdir()
    return Machine(directory, "/work", (*unshare, "sh", "-euc", ENTER, "sh", str(root), str(directory)))


@pytest.fixture(scope="module")
def data_home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("data")


@pytest.fixture
def host(tmp_path_factory: pytest.TempPathFactory, data_home: Path) -> Machine:
    """Provide this machine, where tasks have a python3 without ffd."""
    directory = tmp_path_factory.mktemp("host")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory / "venv"], check=True)
    machine = Machine(directory, str(directory))
    machine.env |= {"XDG_DATA_HOME": str(data_home), "PATH": f"{directory}/venv/bin:/usr/bin:/bin"}
    return machine


# --------------------------------------------------------------------------------------------------- without Python


def test_the_core_is_compiled_and_every_library_loads(bare: Machine) -> None:
    assert bare("version").endswith("compiled core\n")
    program = """if True:
        import ctypes, importlib.metadata, os, pathlib, sys, ffd.core.step
        assert ffd.core.step.__file__.endswith(".so")
        for path in pathlib.Path(sys.prefix).rglob("*.so"):
            if not path.parent.name.endswith(".libs"):
                ctypes.CDLL(path)
        for point in importlib.metadata.distribution("flowforge-daemon").entry_points:
            point.load()
        import aiokafka, asyncpg, asyncssh, clickhouse_connect, kubernetes_asyncio, nats, obstore, redis
        print(os.confstr("CS_GNU_LIBC_VERSION"))
    """
    assert bare.run(f"{bare.bundle()}/bin/python3", "-I", "-c", program) == f"glibc {GLIBC}\n"


def test_run(bare: Machine) -> None:
    shutil.copy(ROOT / "config/examples/pipeline.yaml", bare.directory)
    assert "pipeline.1 succeeded" in bare("run", "pipeline.yaml")


def test_daemons_start_in_the_background(bare: Machine) -> None:
    name = bare.write("night", {"wait": {"run": "until test -e morning; do sleep 0.1; done"}})
    bare("daemon", "start")
    try:
        bare("submit", name)
        bare("daemon", "stop")
        eventually(lambda: "unfinished runs" in bare.run("/bin/sh", "-c", "./ffd ls || true"))
        assert "the temporary daemon continues night.1" in bare("run", "--", "true")
    finally:
        (bare.directory / "morning").touch()
    eventually(lambda: not list(bare.directory.rglob("temporary.json")))
    assert "succeeded" in bare("get", "night")


def test_a_gang_reads_an_output(bare: Machine) -> None:
    data = {"run": 'echo "rows=1000" >> "$FFD_OUTPUT"', "outputs": {"rows": "int"}}
    script = 'echo "rank $FFD_RANK of 2, ${{ tasks.data.outputs.rows }} rows"'
    train = {"gang": 2, "resources": {"gpus": 8}, "run": script}
    bare("run", bare.write("llm", {"data": data, "train": train}), "--pretend", "2x8:H100")
    assert "rank 1 of 2, 1000 rows" in bare("logs", "llm.1")


def test_the_manual_is_included(bare: Machine) -> None:
    assert "python-workflows" in bare("docs")
    assert bare("docs", "changelog").startswith("# Changelog")


def test_the_ssh_library_comes_with_its_licence_and_source(bare: Machine) -> None:
    packages = f"{bare.bundle()}/lib/python*/site-packages"
    notices = bare.run("/bin/sh", "-c", f"cat {packages}/asyncssh-*.dist-info/licenses/*")
    assert "Copyright (c)" in notices and "Eclipse Public License - v 2.0" in notices
    bare.run("/bin/sh", "-c", f"test -s {packages}/asyncssh/connection.py")


def test_the_daemon_serves_the_web_interface(bare: Machine) -> None:
    python = f"{bare.bundle()}/bin/python3"
    assert json.loads(bare.run(python, "-I", "-c", FETCH, bare.ffd, *page_digests())) == page_digests()


def test_the_bundled_python_reads_a_python_workflow(bare: Machine) -> None:
    source = "import ffd\n@ffd.task\ndef train() -> None: pass\n@ffd.workflow\ndef flow(): train.step()\n"
    (bare.directory / "project").mkdir()
    (bare.directory / "project/flow.py").write_text(source)
    assert "train" in bare("graph", "project/flow.py")


def test_daemon_with_its_python_helpers(bare: Machine) -> None:
    """The compile worker, the task wrapper, the checksum script and the secret filter all start Python."""
    tasks = {
        "make": {"run": "echo weights >model", "artifacts": {"model": {"path": "model", "store": True}}},
        "use": {
            "inputs": {"copy": "${{ tasks.make.artifacts.model.uri }}"},
            "secrets": {"KEY": "service/key"},
            "run": 'cat copy; echo "$KEY"',
        },
    }
    (bare.directory / "key").write_text("a-secret-value")
    name = bare.write("helpers", tasks)
    with open(bare.directory / name, "a") as file:
        file.write(" " * 600_000)  # A large file is compiled in a subprocess.
    with bare.serving('"loaded"', "daemon", "run"):
        bare.run("/bin/sh", "-c", "./ffd secret set service/key <key")
        bare("run", name)
        assert bare("logs", "helpers/use").split()[-2:] == ["weights", "***"]
        bare(
            "schedule",
            "set",
            "nightly",
            bare.write("nightly", {"a": {"run": "true"}}),
            "--cron",
            "0 3 * * *",
            "--tz",
            "Asia/Tokyo",
        )
        assert "03:00 JST" in bare("schedule", "ls")


def test_demo(bare: Machine) -> None:
    with bare.serving("Press ctrl+c", "demo") as demo:
        [socket] = (bare.directory / "tmp").glob("ffd-demo-*/*.sock")
        assert "H100" in bare("gpus", "--address", f"unix:/{socket.relative_to(bare.directory)}")
        demo.send_signal(signal.SIGINT)


def test_demo_dashboard(bare: Machine) -> None:
    terminal, follower = os.openpty()
    env = bare.env | {"TERM": "xterm-256color", "COLUMNS": "160", "LINES": "50", "PYTHONHOME": "/missing"}
    command = [*bare.prefix, bare.ffd, "demo"]
    with subprocess.Popen(command, env=env, stdin=follower, stdout=follower, stderr=follower) as demo:
        os.close(follower)
        screen = b""
        with open(terminal, "r+b", buffering=0) as file:
            try:
                while b" running" not in screen:
                    screen += file.read(1 << 16)
                file.write(b"\x03")
                while b"has stopped" not in screen:
                    screen += file.read(1 << 16)
            except OSError:
                pytest.fail(screen[-2000:].decode(errors="replace"))
            assert demo.wait(TIMEOUT_S) == 0


def test_shell_completion(bare: Machine) -> None:
    words = "COMP_WORDS=(ffd dae); COMP_CWORD=1"
    script = f'PATH=/work:$PATH; eval "$(ffd completion bash)"; {words}; _ffd_completion ffd; echo "$COMPREPLY"'
    assert bare.run("/bin/bash", "-c", script) == "daemon\n"


@pytest.mark.parametrize(
    "path", ["etc/ssl/certs/ca-certificates.crt", "etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"]
)
def test_the_machines_ca_certificates_are_trusted(bare: Machine, tmp_path: Path, path: str) -> None:
    certificate = write_certificate(tmp_path / "ca.pem")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        program = f"import http.client; http.client.HTTPSConnection(*{server.server_address}).connect()"
        connect = (f"{bare.bundle()}/bin/python3", "-I", "-S", "-c", program)
        try:
            assert "CERTIFICATE_VERIFY_FAILED" in bare.run(*connect, code=1)
            shutil.copy(certificate, bare.directory)
            bare.run("/bin/env", "SSL_CERT_FILE=ca.pem", *connect)
            (bare.directory / path).parent.mkdir(parents=True)
            shutil.copy(certificate, bare.directory / path)
            bare.run(*connect)
            bare.run("/bin/env", "SSL_CERT_FILE=/dev/null", *connect, code=1)
        finally:
            server.shutdown()
            (bare.directory / path).unlink(missing_ok=True)


# ------------------------------------------------------------------------------------------------------ with Python


def test_tasks_get_the_same_environment_as_from_a_pip_installation(host: Machine) -> None:
    (host.directory / "lib").mkdir()
    (host.directory / "lib/own.py").touch()  # Both runs have source files, so both get the hook for edited ones.
    host.env |= {"PYTHONPATH": f"{host.directory}/lib", "LD_LIBRARY_PATH": "/opt/cuda/lib"}
    tasks = {
        "command": {"command": ["env"]},
        "script": {"run": "env"},
        "wrapped": {"run": "env; :>out", "artifacts": {"out": {"path": "out", "store": True}}},
    }

    def environments(*ffd: str) -> dict[str, dict[str, str]]:
        host.run(*ffd, "run", host.write("env", tasks))
        logs = {task: host.run(*ffd, "logs", f"env/{task}") for task in tasks}
        return {
            task: dict(line.split("=", 1) for line in log.splitlines() if "=" in line) for task, log in logs.items()
        }

    expected = environments(sys.executable, "-m", "ffd")
    for module in ("click", "json", "msgspec"):  # The executable must ignore the user's packages.
        (host.directory / f"lib/{module}.py").write_text("raise SystemExit('imported from PYTHONPATH')")
    bundle = host.bundle()
    for task, env in environments(host.ffd).items():
        env["PYTHONPATH"], _, loader = env["PYTHONPATH"].rpartition(":")
        expected[task]["PYTHONPATH"] = expected[task]["PYTHONPATH"].rpartition(":")[0]
        assert Path(loader).match(f"{host.directory}/.local/state/ffd/runs/sdk-*/loader")
        assert env.keys() == expected[task].keys() and env["LD_LIBRARY_PATH"] == "/opt/cuda/lib"
        assert all(value == expected[task][name] for name, value in env.items() if not name.startswith("FFD_"))
        assert not [name for name, value in env.items() if bundle in value]


def test_tasks_with_artifacts(host: Machine) -> None:
    check_shell_tasks(host, host.directory)
    check_sdk_task(host, host.directory)


def test_python_workflows_and_environments(host: Machine) -> None:
    """The user's Python reads the workflow file, and the bundled uv builds an environment from it."""
    (host.directory / "project").mkdir()
    (host.directory / "project/requirements.txt").touch()
    (host.directory / "project/flow.py").write_text(
        "import sys, ffd\nprint('read by', sys.prefix)\n\n"
        "@ffd.task(python={'requirements': 'requirements.txt'})\n"
        "def where() -> None:\n    print(sys.prefix != sys.base_prefix, sys.base_prefix)\n\n"
        "@ffd.workflow\ndef flow():\n    where.step()\n"
    )
    host.env["UV_OFFLINE"] = "1"
    assert f"read by {host.directory}/venv\n" in host("run", "project/flow.py")
    assert f"True {sys.base_prefix}\n" in host("logs", "flow/where")


@pytest.mark.parametrize("task", [{"call": "program:main"}, {"run": "python3 -c 'import program; program.main()'"}])
def test_tasks_survive_the_daemons_death_and_the_replacement_of_the_file(host: Machine, task: dict[str, str]) -> None:
    (host.directory / "program.py").write_text(
        "import os, sys, ffd\n\n"
        "def main():\n"
        "    ffd.log('waiting')\n"
        "    open('started', 'w').close()\n"
        "    open('gate').read()\n"
        "    ffd.set_output('prefix', sys.prefix)\n"
        "    print('finished', os.getenv('FFD_ATTEMPT'), sys.prefix)\n"
    )
    for name in ("started", "gate"):
        os.mkfifo(host.directory / name)
    name = host.write("long", {"task": {**task, "outputs": {"prefix": "string"}}})
    with host.serving('"loaded"', "daemon", "run") as daemon:
        host("submit", name)
        (host.directory / "started").read_text()
        daemon.kill()

    old_bundle = host.bundle()
    with open(host.ffd, "r+b") as file:  # Overwrite the file in place, as `cp` does, with another version.
        header = file.read(1000)
        file.seek(header.index(b"_ffd_name=") + len(b"_ffd_name="))
        file.write(b"9")
    assert host.bundle() != old_bundle

    with host.serving('"loaded"', "daemon", "run"):
        (host.directory / "gate").write_text("")
        host("wait", "long")
        assert f"finished 1 {host.directory}/venv\n" in host("logs", "long/task")
        assert f"{host.directory}/venv" in host("describe", "long/task", "-o", "json")
        host("run", host.write("later", {"task": {"run": "true"}}))


@needs_openssh
def test_the_executable_serves_ssh(host: Machine) -> None:
    address = f"unix:{host.directory}/s"
    ssh = Ssh(host.directory / "user", address, ffd=[host.ffd])
    ssh.env |= host.env
    with host.serving('"loaded"', "daemon", "run", "--listen", address), ssh.running_tasks("box", {"work": TASK}):
        check_context(ssh)


def test_the_readme_example(host: Machine) -> None:
    write_readme_files(host.directory / "job")
    host("run", "job/train.yaml", "--pretend", "2x8:H100")
    assert {"train#1:1 | step 100 loss 0.01", "report#1 | final loss 0.01"} <= set(host("logs", "llm.1").splitlines())
