"""An installation of ffd that tests operate through its commands, with a real daemon."""

import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

import ffd
from ffd.cli.main import main
from support.waiting import eventually

WAIT_S = 120.0
ROOT = str(Path(ffd.__file__).parent.parent)


@contextmanager
def small_disk(directory: Path, size: str):
    """Mount a small file system, or skip the test if that is not permitted."""
    directory.mkdir(exist_ok=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(directory)]
    if not shutil.which("mount") or subprocess.run(command, capture_output=True, check=False).returncode:
        pytest.skip("only root can mount a small file system to fill")
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", str(directory)], check=True)


def tree(root: Path) -> dict[str, object]:
    """Return the content, permissions and time of everything below `root`."""
    found: dict[str, object] = {}
    for path in root.rglob("*"):
        status, name = path.lstat(), str(path.relative_to(root))
        if path.is_symlink():
            found[name] = os.readlink(path)
        elif path.is_file():
            found[name] = (path.read_bytes(), status.st_mode, status.st_mtime_ns)
        elif path.is_dir():
            found[name] = status.st_mode
    return found


class Installation:
    """The settings and the daemon of one installation. `source` is the tree from which the daemon runs."""

    def __init__(self, home: Path, source: str = ROOT, **tables: dict) -> None:
        self.home, self.source, self.tables = home, source, tables
        self.state, self.config, self.address = home / "state", home / "ffd.toml", f"unix:{home}/s"
        self.daemon: subprocess.Popen | None = None
        self.configure()

    def __enter__(self):
        return self

    def __exit__(self, *exc) -> None:
        self.kill()

    def configure(self, **tables: dict) -> None:
        self.tables |= tables
        daemon = {"state_dir": str(self.state), "listen": [self.address], **self.tables.get("daemon", {})}
        lines = []
        for name, table in {**self.tables, "daemon": daemon}.items():
            lines += [f"[{name}]", *(f"{key} = {json.dumps(value)}" for key, value in table.items())]
        self.config.write_text("\n".join(lines))

    def spawn(self, *words: object, source: str = ROOT, **options) -> subprocess.Popen:
        command = [sys.executable, "-m", "ffd.cli.main", *map(str, words), "--config", str(self.config)]
        return subprocess.Popen(command, cwd=self.home, env={**os.environ, "PYTHONPATH": source}, **options)

    def start(self, *flags: str) -> None:
        def leads() -> bool:
            assert self.daemon.poll() is None, (self.home / "daemon.log").read_text()[-3000:]
            result = self.ffd("daemon", "status", "-o", "json", code=None)
            return not result.exit_code and json.loads(result.stdout)["role"] == "leader"

        with (self.home / "daemon.log").open("ab") as log:
            self.daemon = self.spawn("daemon", "run", *flags, source=self.source, stdout=log, stderr=log)
        eventually(leads, what="the daemon")

    def stop(self) -> None:
        self.daemon.terminate()
        assert self.daemon.wait(WAIT_S) == 0

    def kill(self) -> None:
        if self.daemon is not None:
            self.daemon.kill()
            self.daemon.wait()

    def ffd(self, *words: object, code: int | None = 0, project: str = "default", input: str | None = None):
        env = {"FFD_ADDRESS": self.address, "FFD_PROJECT": project}
        if words[0] in ("backup", "restore", "fsck"):
            env["FFD_CONFIG"] = str(self.config)
        result = CliRunner().invoke(main, list(map(str, words)), env=env, input=input, catch_exceptions=False)
        assert code is None or result.exit_code == code, (words, result.exit_code, result.output)
        return result

    def json(self, *words: object, **options):
        return json.loads(self.ffd(*words, "-o", "json", **options).stdout)

    def submit(self, name: str, tasks: dict, project: str = "default", **fields) -> str:
        path = self.home / "workflow.json"
        path.write_text(json.dumps({"name": name, "tasks": tasks, **fields}))
        return self.ffd("submit", path, project=project).stdout.split()[0]

    def run(self, name: str, script: str, **fields) -> str:
        handle = self.submit(name, {"t": {"run": script, **fields}})
        self.ffd("wait", handle)
        return handle
