"""A real Slurm on one machine: a login node with the controller, and four compute nodes with fake GPUs.

The cluster runs in Linux namespaces of its own, so it needs root, nothing outside can connect to it, and several
clusters can run at once. Each node has its own host name, address, process IDs and /tmp, like a separate machine. The
cluster's directory has the same path everywhere and is the shared file system. Accounting is off unless the
configuration has the lines `ACCOUNTING`, which need slurmdbd and MariaDB.

Tests use `with slurm_cluster() as cluster`. Such a cluster ends, and its directory is removed, when the process that
started it ends for any reason. A cluster that is started by hand runs until it is stopped:

    python tests/support/servers/slurm.py start DIR            # DIR must not exist; `--conf LINE` adds to slurm.conf
    python tests/support/servers/slurm.py run DIR sinfo        # as an ordinary user, with this Python on the PATH
    python tests/support/servers/slurm.py run --root --host n1 DIR ps ax
    python tests/support/servers/slurm.py kill DIR n1          # the slurmd of n1, or slurmctld for `login`
    python tests/support/servers/slurm.py restart DIR n1
    python tests/support/servers/slurm.py stop DIR             # also removes DIR
"""

import argparse
import compileall
import json
import os
import select
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from ffd.plugins.runtime.local.processes import pidfd_open

LOGIN = "login"
NODES = ("n0", "n1", "n2", "n3")
ADDRESSES = {host: f"10.77.0.{number}" for number, host in enumerate((LOGIN, *NODES), start=1)}
USER, UID = "researcher", 61_234  # exists only inside the cluster
GPUS_COUNT = 8
START_S = 120
CHECKOUT = Path(__file__).resolve().parents[3]
SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
PROGRAMS = ("slurmctld", "slurmd", "sbatch", "munged", "unshare", "nsenter", "setpriv", "ip")
NAMESPACES = ("--net", "--uts", "--mount", "--pid")
UNSHARE = ("unshare", *NAMESPACES, "--fork", "--kill-child", "--mount-proc")
# A job in `high` preempts one in `low`, which then has GraceTime seconds left.
PARTITIONS = (
    "PartitionName=main Nodes=ALL MaxTime=INFINITE PriorityTier=1 PreemptMode=OFF Default=YES",
    "PartitionName=short Nodes=ALL MaxTime=1 PriorityTier=1 PreemptMode=OFF",
    "PartitionName=low Nodes=ALL MaxTime=INFINITE PriorityTier=1 PreemptMode=REQUEUE GraceTime=6",
    "PartitionName=high Nodes=ALL MaxTime=INFINITE PriorityTier=2 PreemptMode=OFF",
)
ACCOUNTING = (
    "AccountingStorageType=accounting_storage/slurmdbd",
    f"AccountingStorageHost={LOGIN}",
    "AccountingStorageEnforce=limits,qos",
    "AccountingStorageTRES=gres/gpu",
)
ACCOUNTING_PROGRAMS = ("slurmdbd", "mariadbd", "mariadb-install-db", "my_print_defaults")
# Lines with `Name=gpu` go to gres.conf. A configuration that has them must also describe the nodes.
_NODE_SIZE, _GPU_FILES = "CPUs=32 RealMemory=64000", f"File=/run/gpu[0-{GPUS_COUNT - 1}]"
AMD_GPUS = (
    f"NodeName=n[0-3] {_NODE_SIZE} Gres=gpu:mi300x:{GPUS_COUNT}",
    f"Name=gpu Type=mi300x {_GPU_FILES} Flags=amd_gpu_env",
)


def mixed_gpus(*models):
    """Return the configuration in which the nodes have these GPU models."""
    lines = []
    for node, model in zip(NODES, models, strict=True):
        lines.append(f"NodeName={node} {_NODE_SIZE} Gres=gpu:{model}:{GPUS_COUNT}")
        lines.append(f"NodeName={node} Name=gpu Type={model} {_GPU_FILES}")
    return lines


class Unavailable(Exception):
    """This machine cannot run the cluster."""


class Process(NamedTuple):
    pid: int  # as seen from outside the cluster
    parent_pid: int
    host: str
    uid: int
    command: tuple[str, ...]


class Cluster:
    """Control the running cluster in `directory` from outside."""

    def __init__(self, directory):
        self.directory = Path(directory).resolve()
        self.home = self.directory / "home"
        self._init_pids = {}

    def command(self, *argv, host=LOGIN, as_root=False, env=None, cwd=None):
        """Return the command line that runs `argv` on `host`, in a login environment with `env` added.

        The process that it starts is only the parent of `argv`, and does not forward signals: see `processes`.
        """
        name = "root" if as_root else USER
        variables = {
            "PATH": f"{Path(sys.executable).parent}:{SYSTEM_PATH}", "HOME": "/root" if as_root else self.home,
            "USER": name, "LOGNAME": name, "SHELL": "/bin/sh", "LANG": "C.UTF-8",
            "SLURM_CONF": self.directory / "slurm.conf", **(env or {}),
        }  # fmt: skip
        become = [] if as_root else [_program("setpriv"), f"--reuid={UID}", f"--regid={UID}", "--clear-groups"]
        enter = [_program("nsenter"), f"--target={self.init_pid(host)}", *NAMESPACES, *become]
        login = ["env", "-i", f"--chdir={cwd or self.home}", *(f"{key}={value}" for key, value in variables.items())]
        return [*enter, *login, *map(str, argv)]

    def run(self, *argv, check=True, input=None, timeout_s=240, **where):
        """Run a command to its end and return the `CompletedProcess`. `where` is passed to `command`."""
        stdin = {"stdin": subprocess.DEVNULL} if input is None else {"input": input}
        done = subprocess.run(self.command(*argv, **where), capture_output=True, text=True, timeout=timeout_s, **stdin)
        assert not check or done.returncode == 0, f"{argv} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done

    def processes(self):
        """Return the live processes of all hosts."""
        hosts = {namespace: host for host, namespace in self._namespaces.items()}
        return [process._replace(host=hosts[process.host]) for process in _processes() if process.host in hosts]

    def kill_service(self, host):
        """Send SIGKILL to slurmctld if `host` is the login node, and otherwise to its slurmd. Jobs keep running."""
        for process in self.processes():
            if process.host == host and process.command[:1] == _service(host)[:1]:
                kill(process.pid)

    def start_service(self, host):
        """Start slurmctld or slurmd on `host`, with the state that it saved."""
        log = self.directory / "log" / f"{host}.out"
        self.run("sh", "-c", 'setsid "$@" >>"$0" 2>&1 &', log, *_service(host), host=host, as_root=True)

    def set_connected(self, node, is_connected):
        """Connect a node to the network, or disconnect it. It keeps the shared file system."""
        self.run("ip", "link", "set", node, "up" if is_connected else "down", as_root=True)

    def set_qos(self, *limits):
        """Set limits such as `MaxWall=12:00:00` for all users. This needs `ACCOUNTING`."""
        self.run("sacctmgr", "--immediate", "modify", "qos", "normal", "set", *limits, as_root=True)

    def stop(self):
        """End all processes of the cluster, and wait until its directory has been removed."""
        kill(self.init_pid(LOGIN))
        until(lambda: not self.directory.exists(), "the removal of the directory")

    @cached_property
    def _namespaces(self):
        return json.loads((self.directory / "namespaces.json").read_text())

    def init_pid(self, host):
        """Return the ID of the host's process 1, as seen from outside the cluster."""
        if not self._init_pids:
            self._init_pids = {process.host: process.pid for process in self.processes() if _is_init(process)}
        return self._init_pids[host]


@contextmanager
def slurm_cluster(conf=()):
    """Start a cluster for a test, with the lines `conf` added to slurm.conf. Skip the test if that is impossible."""
    import pytest

    # Not under pytest's temporary directory, whose long path would not leave room for the names of sockets.
    directory = Path(tempfile.mkdtemp(prefix="slurm-", dir="/tmp"))
    try:
        keeper = _start(directory, conf, subprocess.PIPE)
    except Unavailable as error:
        pytest.skip(f"cannot run Slurm: {error}")
    with keeper:  # closes the pipe, which ends the cluster
        yield Cluster(directory)


def kill(pid):
    """Send SIGKILL to a process and wait until it has ended."""
    with suppress(ProcessLookupError), os.fdopen(pidfd_open(pid)) as process:
        os.kill(pid, signal.SIGKILL)
        select.select([process], [], [], START_S)


_SCRIPT = str(Path(__file__).resolve())


def _start(directory, conf, stdin):
    """Start a cluster in an empty directory, and return the process that removes the directory when it ends."""
    try:
        _check_machine(conf)
    except Unavailable:
        directory.rmdir()
        raise
    _write_files(directory, conf)
    # The user cannot write bytecode into the checkout, and each process would spend seconds on compiling ffd.
    compileall.compile_dir(CHECKOUT / "ffd", quiet=2)
    init = [
        *UNSHARE,
        sys.executable,
        _SCRIPT,
        "init-login",
        directory,
        *(["--watch-stdin"] * (stdin == subprocess.PIPE)),
    ]
    with tempfile.TemporaryFile("w+") as log:
        keeper = subprocess.Popen(
            ["sh", "-c", '"$@"; rm -rf "$0"', directory, *init],
            stdin=stdin, stdout=log, stderr=log, cwd="/", env={"PATH": SYSTEM_PATH}, start_new_session=True,
        )  # fmt: skip
        with suppress(TimeoutError):
            until(lambda: (directory / "namespaces.json").exists() or keeper.poll() is not None, "the namespaces")
        if not (directory / "namespaces.json").exists():
            for process in _processes():
                if process.parent_pid == keeper.pid and process.command[0] == "unshare":
                    kill(process.pid)
            keeper.communicate()
            log.seek(0)
            raise RuntimeError(f"the cluster did not start: {log.read()[-2000:]}")
    cluster = Cluster(directory)
    try:
        _start_services(cluster, conf)
    except BaseException:
        cluster.stop()
        keeper.communicate()
        raise
    return keeper


def _check_machine(conf):
    if sys.platform != "linux" or os.geteuid() != 0:
        raise Unavailable("it needs root on Linux")
    if missing := [name for name in PROGRAMS if not _program(name)]:
        raise Unavailable(f"{', '.join(missing)} not found; install slurm-wlm, munge and iproute2")
    if ACCOUNTING[0] in conf and not all(map(_program, ACCOUNTING_PROGRAMS)):
        raise Unavailable("accounting needs the packages slurmdbd, mariadb-server-core and mariadb-client-core")
    probe = "ip link add bridge0 type bridge && ip link add left type veth peer name right"
    tried = subprocess.run([*UNSHARE, "sh", "-c", probe], capture_output=True, text=True, env={"PATH": SYSTEM_PATH})
    if tried.returncode != 0:
        raise Unavailable(f"this machine does not allow namespaces with virtual networks: {tried.stderr.strip()}")


def _start_services(cluster, conf):
    tried = cluster.run(sys.executable, "-c", "import ffd.errors, yaml", check=False)
    if tried.returncode != 0:
        raise Unavailable(f"other users cannot run {sys.executable} with {CHECKOUT}: {tried.stderr.strip()[-300:]}")
    munge = cluster.directory / "munge"
    files = [f"--{kind}-file={munge / kind}" for kind in ("key", "log", "pid", "seed")]
    cluster.run("munged", "--force", *files, as_root=True)
    if ACCOUNTING[0] in conf:
        _start_accounting(cluster)
    for host in ADDRESSES:
        cluster.start_service(host)
    idle_nodes = ("sinfo", "--noheader", "--states=idle", "--responding", "--format=%D")
    try:
        until(lambda: cluster.run(*idle_nodes, check=False).stdout.strip() == str(len(NODES)), "idle nodes")
    except TimeoutError as error:
        logs = [f"{path.name}: {path.read_text()[-600:]}" for path in sorted((cluster.directory / "log").iterdir())]
        raise RuntimeError("\n".join(["Slurm did not start", *logs])) from error


def _start_accounting(cluster):
    """Start the database and slurmdbd in the cluster's private network, and give the user an account."""
    settings = ["DbdHost=localhost", "SlurmUser=root", "StorageType=accounting_storage/mysql", "StorageHost=127.0.0.1"]
    (cluster.directory / "slurmdbd.conf").write_text("\n".join([*settings, "PidFile=/run/slurmdbd.pid", ""]))
    (cluster.directory / "slurmdbd.conf").chmod(0o600)
    script = """
        mariadb-install-db --no-defaults --force --datadir=/run/db --skip-test-db --innodb-log-file-size=8M || exit
        setsid mariadbd --no-defaults --user=root --datadir=/run/db --socket=/run/db.sock --bind-address=127.0.0.1 \
            --skip-grant-tables --innodb-log-file-size=8M &
        until [ -S /run/db.sock ]; do kill -0 $! || exit; sleep 0.1; done
        setsid slurmdbd -D &
    """
    cluster.run("sh", "-c", f'exec >"$0" 2>&1 {script}', cluster.directory / "log" / "accounting.out", as_root=True)
    add = "sacctmgr", "--immediate", "add"
    until(lambda: cluster.run(*add, "cluster", "test", as_root=True, check=False).returncode == 0, "slurmdbd")
    cluster.run(*add, "user", USER, "account=root", as_root=True)


def _service(host):
    return (_program("slurmctld"), "-D", "-i") if host == LOGIN else (_program("slurmd"), "-D", "-N", host)


def _write_files(directory, conf):
    for name in ("", "home", "munge", "log", "state", "spool", "tmp"):
        (directory / name).mkdir(exist_ok=True)
        (directory / name).chmod(0o755)
    os.chown(directory / "home", UID, UID)
    settings = {
        "ClusterName": "test", "SlurmctldHost": LOGIN, "SlurmUser": "root", "AuthType": "auth/munge",
        "StateSaveLocation": directory / "state", "SlurmdSpoolDir": directory / "spool" / "%n",
        "SlurmctldPidFile": "/run/slurmctld.pid", "SlurmdPidFile": "/run/slurmd-%n.pid",
        # No cgroups, and the nodes claim more hardware than this machine has.
        "ProctrackType": "proctrack/linuxproc", "TaskPlugin": "task/none", "SlurmdParameters": "config_overrides",
        "SelectType": "select/cons_tres", "SelectTypeParameters": "CR_CPU_Memory", "GresTypes": "gpu",
        "PreemptType": "preempt/partition_prio", "PreemptMode": "REQUEUE", "MpiDefault": "none",
        # Start jobs at once, kill them soon, and forget them soon.
        "SchedulerParameters": "batch_sched_delay=0,sched_min_interval=0,sched_interval=1,bf_interval=2",
        "KillWait": 5, "MinJobAge": 5, "SlurmdTimeout": 20, "ReturnToService": 2,
    }  # fmt: skip
    gres = [line for line in conf if "Name=gpu" in line.split()]
    conf = [line for line in conf if line not in gres]
    if not gres:
        gres = [f"Name=gpu Type=h100 {_GPU_FILES}"]
        conf.insert(0, f"NodeName={','.join(NODES)} {_NODE_SIZE} Gres=gpu:h100:{GPUS_COUNT}")
    files = {
        "slurm.conf": [*(f"{key}={value}" for key, value in settings.items()), *PARTITIONS, *conf],
        "gres.conf": gres,
        "hosts": ["127.0.0.1 localhost", *(f"{address} {host}" for host, address in ADDRESSES.items())],
        "passwd": [*Path("/etc/passwd").read_text().splitlines(), f"{USER}:x:{UID}:{UID}::{directory}/home:/bin/sh"],
        "group": [*Path("/etc/group").read_text().splitlines(), f"{USER}:x:{UID}:"],
    }
    for name, lines in files.items():
        (directory / name).write_text("\n".join([*lines, ""]))
        (directory / name).chmod(0o644)
    (directory / "munge" / "key").write_bytes(os.urandom(128))
    (directory / "munge" / "key").chmod(0o600)


def _init_login(directory, watches_stdin):
    """Set up the login node and the network, as process 1. When it ends, the kernel ends the whole cluster."""
    if watches_stdin:
        threading.Thread(target=lambda: (os.read(0, 1), os._exit(0)), daemon=True).start()
    os.umask(0o022)
    for name in ("hosts", "passwd", "group"):
        _call("mount", "--bind", directory / name, f"/etc/{name}")
    _call("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
    Path("/run/munge").mkdir()
    for index in range(GPUS_COUNT):  # Slurm only requires that a GPU is a device file.
        os.mknod(f"/run/gpu{index}", stat.S_IFCHR | 0o666, os.stat("/dev/null").st_rdev)
    # The checkout or Python may be below a private directory such as /root. The user sees only them in its place.
    parents = {parent for path in _shared_paths(directory) for parent in path.parents}
    for parent in sorted(parents):
        if not parent.stat().st_mode & stat.S_IXOTH:
            _cover(parent, directory, "-t", "tmpfs", "-o", "mode=755", "tmpfs")
    _call("ip", "link", "add", "eth0", "type", "bridge")
    for node in NODES:
        subprocess.Popen([*UNSHARE, sys.executable, _SCRIPT, "init-node", directory, node], stdin=subprocess.DEVNULL)
    until(lambda: all(Path(f"/run/{node}.namespace").is_symlink() for node in NODES), "the nodes")
    namespaces = {node: os.readlink(f"/run/{node}.namespace") for node in NODES}
    for node in NODES:
        pid = next(process.pid for process in _processes() if process.host == namespaces[node])
        _call("ip", "link", "add", node, "up", "master", "eth0", "type", "veth", "peer", "name", "eth0", "netns", pid)
        _configure_network(node, "nsenter", f"--target={pid}", "--net")
    _configure_network(LOGIN)
    _become_host(directory, LOGIN)
    (directory / "namespaces.new").write_text(json.dumps({LOGIN: os.readlink("/proc/self/ns/pid"), **namespaces}))
    (directory / "namespaces.new").rename(directory / "namespaces.json")
    _reap_orphans()


def _init_node(directory, node):
    _become_host(directory, node)
    os.symlink(os.readlink("/proc/self/ns/pid"), f"/run/{node}.namespace")
    _reap_orphans()


def _become_host(directory, host):
    socket.sethostname(host)
    (directory / "tmp" / host).mkdir()
    (directory / "tmp" / host).chmod(0o1777)
    _cover(Path("/tmp"), directory, "--bind", directory / "tmp" / host)


def _configure_network(host, *enter):
    _call(*enter, "ip", "address", "add", f"{ADDRESSES[host]}/24", "dev", "eth0")
    for device in ("lo", "eth0"):
        _call(*enter, "ip", "link", "set", device, "up")


def _shared_paths(directory):
    return sorted({directory, CHECKOUT, Path(sys.prefix).resolve(), Path(sys.base_prefix).resolve()})


def _cover(parent, directory, *source):
    """Mount `source` over `parent` in this mount namespace, and keep the shared paths below it visible."""
    kept = {path: os.open(path, os.O_PATH) for path in _shared_paths(directory) if parent in path.parents}
    _call("mount", *source, parent)
    for path, descriptor in kept.items():
        path.mkdir(parents=True, exist_ok=True)
        _call("mount", "--no-canonicalize", "--bind", f"/proc/{os.getpid()}/fd/{descriptor}", path)
        os.close(descriptor)


def _reap_orphans():
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        signal.pause()


def _processes():
    """Yield the live processes, each with its PID namespace in place of the host's name."""
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            status = dict(line.split(":", 1) for line in (path / "status").read_text().splitlines())
            command = tuple(os.fsdecode((path / "cmdline").read_bytes()).rstrip("\0").split("\0"))
            if not status["State"].strip().startswith("Z"):
                uid = int(status["Uid"].split()[0])
                yield Process(int(path.name), int(status["PPid"]), os.readlink(path / "ns" / "pid"), uid, command)


def _is_init(process):
    return process.command[2:3] in [("init-login",), ("init-node",)]


def _program(name):
    return shutil.which(name, path=SYSTEM_PATH)


def _call(*command):
    subprocess.run([*map(str, command)], check=True, stdin=subprocess.DEVNULL)


def until(condition, what):
    """Poll `condition` until its value is true, and return that value."""
    deadline_s = time.monotonic() + START_S
    while not (value := condition()):
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.05)
    return value


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    actions = parser.add_subparsers(dest="action", required=True, metavar="start|run|kill|restart|stop")
    names = ("start", "run", "kill", "restart", "stop", "init-login", "init-node")
    parsers = {name: actions.add_parser(name) for name in names}
    for each in parsers.values():
        each.add_argument("directory", type=lambda text: Path(text).resolve())
    parsers["start"].add_argument("--conf", action="append", default=[])
    parsers["run"].add_argument("--root", action="store_true")
    parsers["run"].add_argument("--host", choices=ADDRESSES, default=LOGIN)
    parsers["run"].add_argument("argv", nargs=argparse.REMAINDER)
    parsers["init-login"].add_argument("--watch-stdin", action="store_true")
    for name in ("kill", "restart", "init-node"):
        parsers[name].add_argument("host", choices=ADDRESSES)
    options = parser.parse_args()
    cluster = Cluster(options.directory)
    if options.action in ("run", "kill", "restart", "stop") and not (cluster.directory / "namespaces.json").exists():
        sys.exit(f"no cluster runs in {cluster.directory}")
    match options.action:
        case "start":
            try:
                cluster.directory.mkdir(parents=True)
                _start(cluster.directory, options.conf, subprocess.DEVNULL)
            except (FileExistsError, Unavailable) as error:
                sys.exit(f"cannot run Slurm: {error}")
            print(f"Slurm is running. The user's home is {cluster.home}.")
        case "run":
            is_visible = any(Path.cwd().is_relative_to(path) for path in (cluster.directory, CHECKOUT))
            cwd = Path.cwd() if is_visible else None
            command = cluster.command(*options.argv, host=options.host, as_root=options.root, cwd=cwd)
            os.execv(command[0], command)
        case "kill" | "restart":
            cluster.kill_service(options.host)
            if options.action == "restart":
                cluster.start_service(options.host)
        case "stop":
            cluster.stop()
        case "init-login":
            _init_login(cluster.directory, options.watch_stdin)
        case "init-node":
            _init_node(cluster.directory, options.host)


if __name__ == "__main__":
    main()
