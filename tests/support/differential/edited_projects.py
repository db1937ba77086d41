"""Run a program in a terminal and under ffd, with or without a person's edit, and compare the results.

| Situation  | The edit comes                                                       |
|------------|----------------------------------------------------------------------|
| `none`     | Never                                                                |
| `wait`     | While the job waits                                                  |
| `start`    | Once Python has read its main program                                |
| `upstream` | During a Python step of an upstream task that is a shell script      |
| `retry`    | During an attempt that fails                                         |
| `script`   | During the first command of a script, whose second is the program    |
"""

import json
import os
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from threading import Thread
from typing import Literal

import msgspec

from support.waiting import eventually

SITUATIONS = ("none", "wait", "start", "upstream", "retry", "script")
PAUSE = "python -c 'import gate; gate.pause()'"
COMMON_FILES = {"m.py": "K = 1\ndef f(x):\n    return K * x\n", ".gitignore": "out/\n"}
COMMIT = "[ -d .git ] || { git init -q -b main --template=; git add .; git commit -qm a; }"
GIT_IDENTITY = {f"GIT_{who}_{what}": "a@example.com" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}
WAIT_S = 300


class Program(msgspec.Struct, forbid_unknown_fields=True):
    """A project and a command that prints lines with `RESULT`. The other strings are shell code for a terminal.

    Attributes:
        files: The project's files, besides `COMMON_FILES`.
        needs_tools, program: It needs the libraries of `pytorch.EXTRAS["tools"]`, or this program on the PATH.
        upstream: The script of a task that the job needs.
        peer: A second job with the same command runs before the job, or while it is in `gate.pause`.
        during, after: These print further results while the job is in `gate.pause`, and after its end.
        again: A later run of the command in a terminal must get the edit.
        has_dated_files: The names of its outputs differ from run to run.
        known_fault: The wrong verdict that an edit can still cause.
    """

    command: str
    files: dict[str, str]
    needs_tools: bool = False
    program: str = ""
    prepare: str = ""
    edit: str = "sed -i 's/K = 1/K = 1000/' m.py"
    upstream: str = ""
    peer: Literal["", "before", "pause", "instant"] = ""
    during: str = ""
    after: str = ""
    again: bool = False
    has_dated_files: bool = False
    known_fault: str = ""

    def situations(self) -> list[str]:
        uses_gate = self.peer or self.during
        return [each for each in SITUATIONS if not (uses_gate and each in ("start", "script"))]


PROGRAMS = msgspec.yaml.decode(Path(__file__).with_name("edited_programs.yaml").read_bytes(), type=dict[str, Program])


class Outcome(msgspec.Struct):
    status: Literal["succeeded", "failed", "refused"]
    results: list[str]
    made: set[str]
    lost_edits: list[str]
    again: list[str] | None
    log: str


def install_gate(programs: Path) -> None:
    """Make each Python process of the environment with the directory `programs` import `gate`."""
    (site_packages,) = programs.parent.glob("lib/python3.*/site-packages")
    shutil.copy(Path(__file__).with_name("gate.py"), site_packages)
    (site_packages / "zz_gate.pth").write_text("import gate\n")


def plain_environment(directory: Path) -> Path:
    """Create a Python environment with no packages, and return the directory of its programs."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory], check=True)
    return directory / "bin"


class Comparison:
    """The trials of one program in `home`.

    Args:
        programs: The directory of an environment with `gate`.
        run: Runs a command with `cwd` and `env` as the user, and returns the finished process.
        ffd: Runs an `ffd` command in a directory, and returns its output.
    """

    def __init__(self, program: Program, home: Path, programs: Path, run: Callable, ffd: Callable) -> None:
        self.program, self.home, self.root = program, home, home / "project"
        self._run, self._ffd = run, ffd
        gate_files = " ".join(map(str, programs.parent.glob("lib/*/site-packages/*gate.p*")))
        self.env = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(home), "GATE_FILES": gate_files}
        self.env |= GIT_IDENTITY
        self.submitted = self._trial("none", _Terminal)
        self.edited = self._trial("before", _Terminal)
        assert self.submitted.status == "succeeded" and self.submitted.results, self.submitted.log

    def shell(self, script: str, **variables: str) -> subprocess.CompletedProcess:
        return self._run("bash", "-c", script, cwd=self.root, env=self.env | variables)

    def ffd(self, *words: object) -> str:
        return self._ffd(*words, cwd=self.root)

    def check(self, situations: list[str]) -> None:
        for situation in situations:
            verdict, got = self.verdict(situation)
            allowed = ["right"] if situation == "none" else ["right", "refused", "skipped", self.program.known_fault]
            assert verdict in allowed, (situation, got, self.submitted)

    def verdict(self, situation: str) -> tuple[str, Outcome | None]:
        """Return `right`, `refused` for a clear failure, `skipped` if the edit had no moment, or else what is wrong."""
        got = self._trial(situation, _Job)
        if got is None:
            return "skipped", None
        checks = {
            got.status: got.status != "succeeded",
            "newer" if got.results == self.edited.results else "mixed": got.results != self.submitted.results,
            "missing files": not self.submitted.made <= got.made,
            "spoils later runs": got.again not in (None, self.edited.again),
            "loses the edit": got.lost_edits,
        }
        return next((name for name, is_wrong in checks.items() if is_wrong), "right"), got

    def _create_project(self) -> None:
        self._run("bash", "-c", 'rm -rf "$0"; mkdir -p "$0/project"', self.home, cwd="/", env={})
        for name, text in (COMMON_FILES | self.program.files).items():
            self.shell('mkdir -p "$(dirname "$NAME")"; printf %s "$TEXT" > "$NAME"', NAME=name, TEXT=text)
        self.shell(f"{self.program.prepare}\n{COMMIT}")

    def _files(self) -> dict[str, bytes]:
        found = {}
        for directory, below, names in self.root.walk():
            below[:] = [name for name in below if name[0] != "." and name not in ("__pycache__", "build", "jc")]
            paths = [directory / name for name in names if (directory / name).is_file()]
            found |= {str(path.relative_to(self.root)): path.read_bytes() for path in paths}
        return found

    def _edit(self) -> dict[str, set[bytes]]:
        """Make the person's edit, and return the lines that it adds to each file."""
        old = self._files()
        self.shell(self.program.edit)
        changed = {path: text for path, text in self._files().items() if text != old.get(path)}
        return {path: set(text.splitlines()) - set(old.get(path, b"").splitlines()) for path, text in changed.items()}

    def _trial(self, situation: str, kind: type[_Terminal | _Job]) -> Outcome | None:
        program = self.program
        self._create_project()
        before = self._files()
        edits = self._edit() if situation == "before" else {}
        job = kind(self, "run1", situation)
        peer = kind(self, "run2", "none") if program.peer else None
        if situation == "wait":
            edits = self._edit()
        if peer and program.peer == "before":
            peer.start()
            peer.end()
        job.start("start" if situation == "start" else "pause")
        if situation in ("start", "upstream", "retry", "script"):
            if not job.reaches_gate():
                job.end()
                return None
            edits = self._edit()
            job.gate.with_suffix(".pause").touch()  # for the program's own pause
            job.go_on()
        text = ""
        if job.reaches_gate():
            text = self.shell(program.during).stdout if program.during else ""
            if peer and program.peer != "before":
                peer.start()
                peer.end()
            job.go_on()
        status, log = job.end()
        text += log + self.shell(f"{program.after}\ncat res.txt").stdout
        after = self._files()
        copies = {path: [text for name, text in after.items() if name.startswith(path)] for path in edits}
        return Outcome(
            status,
            _results(text),
            made=set() if program.has_dated_files else after.keys() - before.keys() - edits.keys(),
            lost_edits=[
                path for path in edits if not any(edits[path] <= set(each.splitlines()) for each in copies[path])
            ],
            again=_results(self.shell(program.command).stdout) if program.again and edits else None,
            log=text,
        )


def _results(text: str) -> list[str]:
    return [
        line.partition("RESULT")[2].strip() for line in text.splitlines() if "RESULT" in line and "print" not in line
    ]


class _Gated(ABC):
    """A run of the program, which can stop at a point of `gate`."""

    def __init__(self, comparison: Comparison, name: str) -> None:
        self.comparison = comparison
        self.gate = comparison.home / f"gate-{name}"
        self.waiting = self.gate.with_suffix(".waiting")

    @abstractmethod
    def has_ended(self) -> bool: ...

    def reaches_gate(self) -> bool:
        eventually(lambda: self.waiting.exists() or self.has_ended(), timeout_s=WAIT_S)
        return self.waiting.exists()

    def go_on(self) -> None:
        self.waiting.unlink()


class _Terminal(_Gated):
    def __init__(self, comparison: Comparison, name: str, situation: str) -> None:
        super().__init__(comparison, name)
        if name == "run1" and comparison.program.upstream:
            comparison.shell(comparison.program.upstream)

    def start(self, point: str = "") -> None:
        if point:
            self.gate.with_suffix(f".{point}").touch()
        script = (
            '(bash -c "$COMMAND" > $GATE.log 2>&1; echo $? > $GATE.new; mv $GATE.new $GATE.status) > /dev/null 2>&1'
        )
        # Job control keeps SIGINT as it is in the foreground.
        self.comparison.shell(f"set -m; {script} &", GATE=str(self.gate), COMMAND=self.comparison.program.command)

    def has_ended(self) -> bool:
        return self.gate.with_suffix(".status").exists()

    def end(self) -> tuple[str, str]:
        eventually(self.has_ended, timeout_s=WAIT_S)
        has_succeeded = self.gate.with_suffix(".status").read_text() == "0\n"
        return "succeeded" if has_succeeded else "failed", self.gate.with_suffix(".log").read_text()


class _Job(_Gated):
    """A run whose first task waits for approval until `start`."""

    def __init__(self, comparison: Comparison, name: str, situation: str) -> None:
        super().__init__(comparison, name)
        program = comparison.program
        scripts = {
            "retry": f'if [ "$FFD_ATTEMPT" = 1 ]; then {PAUSE}; exit 1; fi; ls > /dev/null; {program.command}',
            "script": f"{PAUSE}; {program.command}",
        }
        tasks = {"prepare": {"run": program.upstream}} if program.upstream else {}
        if situation == "upstream":
            tasks["first"] = {"run": f"{PAUSE}; ls > /dev/null", "needs": list(tasks)}
        tasks["job"] = {"run": scripts.get(situation, program.command), "needs": list(tasks)}
        if situation == "retry":
            tasks["job"]["retry"] = {"max": 1, "backoff": "1ms"}
        self._held = "first" if situation == "upstream" else "job"
        tasks[self._held]["approve"] = ["user:reviewer"]
        for task in tasks.values():
            task["env"] = comparison.env | {"GATE": str(self.gate)}
        path = comparison.home / f"{name}.json"
        path.write_text(json.dumps({"name": name, "tasks": tasks}))
        self.handle = comparison.ffd("submit", path).split()[0]
        if program.upstream:
            eventually(lambda: "waiting for approval" in comparison.ffd("why", self.handle), timeout_s=WAIT_S)

    def start(self, point: str = "") -> None:
        if point:
            self.gate.with_suffix(f".{point}").touch()
        self.comparison.ffd("approve", f"{self.handle}/{self._held}")
        self._waiter = Thread(target=self.comparison.ffd, args=("wait", self.handle), daemon=True)
        self._waiter.start()

    def has_ended(self) -> bool:
        return not self._waiter.is_alive()

    def end(self) -> tuple[str, str]:
        self._waiter.join(WAIT_S)
        state = json.loads(self.comparison.ffd("get", self.handle, "-o", "json"))["state"]
        if state == "failed" and "cannot give this task" in " ".join(self.comparison.ffd("why", self.handle).split()):
            state = "refused"
        return state, self.comparison.ffd("logs", f"{self.handle}/job")


def run_here(*argv: object, cwd: object, env: dict[str, str]) -> subprocess.CompletedProcess:
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": WAIT_S}
    return subprocess.run([*map(str, argv)], cwd=cwd, env=os.environ | env, check=False, **options)
