"""Check `launcher: ray` and `launcher: mpi` against a daemon, with small stand-ins for Ray and for `mpirun`.

`tests/support/kubernetes/real_launchers.py` and the recipes run the real programs.
"""

import json
from itertools import islice
from pathlib import Path
from typing import Any

import ffd

WAIT_S = 240
# Each node sends its flags to the head, and is alive for as long as that connection is open.
RAY = """
import importlib.util, json, os, select, socket, sys, types

def connect(address, message):
    host, _, port = address.rpartition(":")
    connection = socket.create_connection((host, int(port)))
    connection.sendall(json.dumps([os.environ["RAY_AUTH_TOKEN"], message]).encode() + b"\\n")
    return connection

def main():
    flags = dict(word[2:].partition("=")[::2] for word in sys.argv[2:])
    sys.modules[__name__].node.Node.start_api_server()
    assert os.environ["RAY_USAGE_STATS_ENABLED"] == "0" and "RAY_ADDRESS" not in os.environ
    if "FFD_WITH_FILE" in os.environ:  # Ray's workers import the module of a `call` task, which may import the SDK.
        assert importlib.util.find_spec("ffd")
    if os.environ.get("BROKEN_NODE") == flags["node-name"]:
        sys.exit("the raylet is broken")
    print("WARNING: the object store is on disk", file=sys.stderr, flush=True)
    os.makedirs("out", exist_ok=True)
    open("out/" + flags["node-name"], "w").close()
    node = {"NodeName": flags["node-name"], "flags": flags, "pid": os.getpid(), "launcher": os.getppid()}
    if "head" not in flags:
        with connect(flags["address"], node):
            select.select([], [], [])
    server, nodes = socket.create_server((flags["node-ip-address"], int(flags["port"]))), [(None, node)]
    with open(flags["temp-dir"] + "/ray_current_cluster", "w") as file:
        file.write("%s:%d" % server.getsockname())
    while True:
        connection = server.accept()[0]
        token, message = json.loads(connection.makefile().readline())
        assert token == os.environ["RAY_AUTH_TOKEN"]
        if message:
            nodes.append((connection, message))
            continue
        ended = select.select([each for each, _ in nodes[1:]], [], [], 0)[0]
        with connection:
            connection.sendall(json.dumps([{**node, "Alive": each not in ended} for each, node in nodes]).encode())

def nodes():
    with connect(os.environ["RAY_ADDRESS"], None) as connection:
        return sorted(json.load(connection.makefile()), key=lambda node: node["NodeName"])

def init(**options): pass

ray_constants, services = types.SimpleNamespace(), types.SimpleNamespace()
node = types.SimpleNamespace(Node=types.SimpleNamespace(start_api_server=lambda: sys.exit("usage was reported")))
sys.modules.update(dict.fromkeys(["ray._private", "ray.scripts.scripts"], sys.modules[__name__]))
"""
# Like Open MPI's, this mpirun gives each process its own group, and does not survive SIGTERM.
MPIRUN = """
import shlex, subprocess, sys
if sys.argv[1] == "--version":
    sys.exit(print("HYDRA build details"))
end = sys.argv.index("-hosts" if "-hosts" in sys.argv else "--host") + 2
hosts = [host for entry in sys.argv[end - 1].split(",") for host in [entry.split(":")[0]] * int(entry.split(":")[1])]
assert len(hosts) == int(sys.argv[2])
commands = [["env", f"PMI_RANK={rank}", *sys.argv[end:]] for rank in range(len(hosts))]
if "-hosts" in sys.argv:
    agent = sys.argv[sys.argv.index("-launcher-exec") + 1]
    assert subprocess.call([agent, "elsewhere", "true"]) == 255
    commands = [[agent, host, "exec", shlex.join(command)] for host, command in zip(hosts, commands)]
codes = [process.wait() for process in [subprocess.Popen(command, start_new_session=True) for command in commands]]
print("exit codes:", codes)
sys.exit(max(codes))
"""
JOBS = """
import os, shutil, signal, ray

def describe():
    return {"nodes": [node["flags"] for node in ray.nodes()]}

def process():
    import ffd
    os.makedirs("out", exist_ok=True)
    open(f"out/{os.environ['PMI_RANK']}-in-{ffd.current().rank}", "w").close()
    return {"rank": int(os.environ["PMI_RANK"]), "hosts": open(os.environ["FFD_HOSTFILE"]).read()}

def kill(key):
    node = ray.nodes()[1]
    shutil.rmtree(os.path.dirname(node["flags"]["temp-dir"]))  # A killed launcher would leave it behind.
    os.kill(node[key], signal.SIGKILL)
    signal.pause()

def await_stop(then=lambda: None):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer)
    signal.signal(signal.SIGTERM, lambda *_: None)
    os.write(1, b"started\\n")
    then()
    os.read(reader, 1)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)

def stop_worker():
    use_grace_period(lambda: os.kill(ray.nodes()[1]["launcher"], signal.SIGTERM))

def use_grace_period(*then):
    await_stop(*then)
    print("alive after the stop:", [node["Alive"] for node in ray.nodes()])
"""
FILES = {
    "ray.py": RAY,
    "jobs.py": JOBS,
    "bin/ray": "#!/bin/false\n",
    "bin/mpirun": '#!/bin/sh\nexec python3 bin/mpirun.py "$@"\n',
    "bin/mpirun.py": MPIRUN,
}
OUT = {"out": {"path": "out", "store": True}}
RAY_GANG = {"replicas": 2, "launcher": "ray"}


def submit(client: ffd.Daemon, project: Path, name: str, tasks: dict[str, Any], fail_fast: bool = False) -> ffd.Run:
    (project / "code/bin").mkdir(parents=True, exist_ok=True)
    for path, text in FILES.items():
        (project / "code" / path).write_text(text)
        (project / "code" / path).chmod(0o755)
    defaults = {"env": {"PATH": "bin:$PATH"}, "retry": 0}
    document = {"code": "code", "fail_fast": fail_fast, "defaults": defaults, "tasks": tasks}
    (project / f"{name}.json").write_text(json.dumps(document))
    return client.submit(project / f"{name}.json")


def artifact_names(task: ffd.Task, directory: Path) -> list[str]:
    return sorted(path.name for path in task.download("out", directory).iterdir())


def await_starts(run: ffd.Run, count: int) -> None:
    """Wait until a workflow has printed `started` that many times."""
    starts = (line for line in run.follow() if line.rstrip().endswith("started"))
    assert len(list(islice(starts, count))) == count, (run.tasks, run.logs())


def stop_when_started(run: ffd.Run, count: int) -> str:
    """Cancel a workflow once `count` of its processes have started, and return its log."""
    await_starts(run, count)
    run.cancel()
    assert run.wait(WAIT_S).state == "cancelled", (run.tasks, run.logs())
    return run.logs()


def submit_stoppable(client: ffd.Daemon, project: Path) -> ffd.Run:
    """Submit a Ray program and two MPI processes, which all wait for SIGTERM."""
    grace = {"checkpoint": {"grace": "2m"}, "timeout": {"run": f"{WAIT_S}s"}}
    tasks = {
        "ray": {**grace, "gang": RAY_GANG, "run": "python3 -c 'import jobs; jobs.use_grace_period()'"},
        "mpi": {**grace, "gang": {"replicas": 2, "launcher": "mpi"}, "call": "jobs:await_stop"},
    }
    return submit(client, project, "stopped", tasks, fail_fast=True)


def check_grace_period(run: ffd.Run) -> None:
    log = stop_when_started(run, 3)
    assert log.count("WARNING: the object store is on disk") == 2, log
    assert "alive after the stop: [True, True]" in log and "exit codes: [0, 0]" in log, log


def check_pods(client: ffd.Daemon, project: Path) -> None:
    """Check what differs in pods: MPI's agent, the host file, the pods' addresses and the stop hook."""
    mpi = {"gang": {"replicas": 2, "launcher": "mpi"}, "resources": {"gpus": 2}}
    tasks = {
        "call": {**mpi, "call": "jobs:process", "outputs": {"rank": "int", "hosts": "string"}, "artifacts": OUT},
        "failing": {**mpi, "run": '[ "$PMI_RANK" != 3 ] || exit 7'},
    }
    run = submit(client, project, "mpi", tasks)
    check_grace_period(submit_stoppable(client, project))
    reasons = {row["task"]: row["reason"] for row in run.wait(WAIT_S).tasks}
    assert run["call"].state == "succeeded" and "code 7" in reasons["failing"], (reasons, run.logs())
    outputs = run["call"].outputs
    assert outputs["rank"] == 0 and [line[-14:] for line in outputs["hosts"].splitlines()] == [
        f"-{rank}.ffd slots=2" for rank in (0, 1)
    ], outputs
    assert artifact_names(run["call"], project / "downloads") == ["0-in-0", "1-in-0", "2-in-1", "3-in-1"]
