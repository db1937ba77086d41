"""Stop a program that needs time to save, in each form in which a task can start it, on any runtime."""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from support.waiting import eventually

# The save outlasts ffd's short waits for output filters. It needs the task's directory, its image and its output.
TRAIN = """
import os, signal, sys, time
signals = []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
os.write(1, ("started %s.\\n" % sys.argv[1]).encode())
while not signals:
    time.sleep(0.1)
time.sleep(3)
import colorsys
assert os.path.exists("train.py") or not sys.argv[0].endswith(".py")
os.write(1, ("saved %s after %d signal.\\n" % (sys.argv[1], len(signals))).encode())
"""
# This runs train.py beside a process with the name of a data loader's worker, whose death ends the program. The worker
# never exits by itself. With the argument `unnamed`, it has PyTorch's signal handlers instead of the name.
LOADER = """
import multiprocessing, os, runpy, signal, sys, threading, time

def work(pipe):
    if "unnamed" in sys.argv:
        for number in (signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV, signal.SIGTERM):
            signal.signal(number, lambda *_: os._exit(1))
    else:
        with open("/proc/self/comm", "w") as file:
            file.write("pt_data_worker")
    pipe.send("named")
    time.sleep(600)

if __name__ == "__main__":
    ours, theirs = multiprocessing.Pipe()
    worker = multiprocessing.get_context(sys.argv[2]).Process(target=work, args=(theirs,))
    worker.start()
    ours.recv()
    threading.Thread(target=lambda: (worker.join(), os._exit(1))).start()
    runpy.run_path("train.py")
    os._exit(0)
"""
# The stop hook takes the lowest PID of the earliest clock tick for the main process. Outside a new pod, PIDs can wrap
# around at any time, so this prefix gives a command's children a later tick.
AS_MAIN_PROCESS = ["sh", "-c", 'sleep 0.02; exec "$@"', "sh"]
LAUNCH = "import subprocess, sys; subprocess.run(['python3', *sys.argv[1:]])"
FILES = {
    "train.py": TRAIN,
    "loader.py": LOADER,
    "job.sh": '#!/bin/sh\npython3 train.py "$1"\necho the script went on\n',
}
GRACE = {"checkpoint": {"grace": "10m"}}  # A task that waits for all of it fails the test.
FORMS = {
    "direct": {"command": ["python3", "train.py", "direct"]},
    "script": {"command": ["sh", "job.sh", "script"]},
    "executable": {"command": ["./job.sh", "executable"]},
    "subprocess": {"command": ["python3", "-c", LAUNCH, "train.py", "subprocess"]},
    "nested": {"run": "sh job.sh nested"},
    "loader": {"run": "python3 loader.py loader fork"},
    "unnamed": {"run": "python3 loader.py unnamed fork"},
    # This child has more handlers than a loader's worker, and needs the signal.
    "faulthandler": {"run": "trap : TERM; python3 -X faulthandler train.py faulthandler; true"},
    "background": {"run": "python3 train.py background & wait"},
}


def loader_protection() -> list[str]:
    """Return the guide's function that protects a data loader's worker, and the lines that apply it to every fork."""
    guide = (Path(__file__).parents[3] / "docs/how-to/resume.md").read_text()
    return re.findall(r"```python\n(.*?)```", guide.partition("## Save at a stop")[2], re.DOTALL)[:2]


def write_workflow(project: Path, tasks: dict[str, Any], **fields: Any) -> Path:
    project.mkdir(exist_ok=True)
    for name, text in FILES.items():
        (project / name).write_text(text)
        (project / name).chmod(0o755)
    if "code" not in fields:
        fields["defaults"] = {"workdir": str(project), **fields.get("defaults", {})}
    tasks = {name: GRACE | task for name, task in tasks.items()}
    (project / "flow.json").write_text(json.dumps({"name": project.name, "tasks": tasks, **fields}))
    return project / "flow.json"


def check_all_save(ffd: Callable[..., str], file: Path, stop: Callable[[], object] | None = None) -> None:
    """Start a workflow, and cancel it or call `stop`. `ffd` runs a command and returns its output."""
    name, tasks = file.parent.name, json.loads(file.read_text())["tasks"]

    def has_ended(task: str) -> bool:
        events = map(json.loads, ffd("events", name, "--export").splitlines())
        return any(event["type"] == "attempt.ended" and event["task"] == task for event in events)

    assert name in ffd("submit", file)
    eventually(lambda: ffd("logs", name), lambda log: all(f"started {task}." in log for task in tasks), timeout_s=90)
    if stop is None:
        ffd("cancel", name)
    else:
        stop()
    for task in tasks:
        eventually(lambda task=task: has_ended(task), timeout_s=60)
        log = ffd("logs", f"{name}/{task}#1")
        assert f"saved {task} after 1 signal." in log and "went on" not in log, (name, log)
    ffd("cancel", name)
