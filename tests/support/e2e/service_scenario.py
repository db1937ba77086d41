"""A service crashes and hangs beside its trainer, on any runtime (see `small_server`)."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.e2e.incident_scenario import WAIT_S, Site
from support.waiting import eventually

PROGRAM = Path(__file__).with_name("small_server.py").read_text()
REPLICA = "replica 0 of gang role rollout"
TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\+00:00"
CRASH = "exit code 1: MemoryError: CUDA out of memory"
SILENCE = "passed no probe for 4s (`ready.lost_after`): no response"


class Gang:
    """A run with a trainer and a server. `host` is where the server listens."""

    def __init__(self, site: Site, name: str, host: str, trainer: str, restart: int, **fields: Any) -> None:
        self.site, self.name, self.task = site, name, f"{name}/rl"
        self.attempt = 1
        self.orders = site.shared / name
        self.orders.mkdir()
        self.orders.chmod(0o777)  # Tasks may run as another user.
        rollout = {
            "service": True,
            "ports": ["http"],
            "ready": {"port": "http", "path": "/health", "lost_after": "4s"},
            "restart": restart,
            "run": f'"{site.python}" small_server.py serve\necho the server has ended',
        }
        task = {
            **site.fields,
            "files": {"small_server.py": PROGRAM},
            "env": {"ORDERS": f"{site.mount}/{name}", "HOST": host},
            "roles": {"trainer": {"command": [site.python, "small_server.py", trainer]}, "rollout": rollout},
            **fields,
        }
        (self.orders / "flow.json").write_text(json.dumps({"name": name, "tasks": {"rl": task}}))
        site.ffd("submit", self.orders / "flow.json")
        self.wait_for("training")

    def order(self, name: str) -> None:
        (self.orders / f"{self.attempt}.{name}").touch()

    def count(self, name: str) -> int:
        file = self.orders / f"{self.attempt}.{name}"
        return len(file.read_text().split()) if file.exists() else 0

    def wait_for(self, name: str, count: int = 1) -> None:
        eventually(lambda: self.count(name) >= count, timeout_s=WAIT_S, what=f"{count} of `{name}` in {self.name}")

    def wait_for_start(self, number: int) -> None:
        """Wait until the server has started for this time, and ffd has seen it pass a probe."""
        self.wait_for("starts", number)
        self.wait_for("answers", self.count("answers") + 2)

    def text(self, *arguments: object) -> str:
        result = self.site.run(*arguments)
        return " ".join((result.stdout + result.stderr).split())

    def wait_for_warning(self, pattern: str) -> None:
        eventually(lambda: re.search(pattern, self.text("why", self.name)), timeout_s=WAIT_S, what=pattern)

    def end(self) -> str:
        """Wait for the run to end, and return the closing lines."""
        return self.text("wait", self.name, "--timeout", f"{WAIT_S}s")

    def item(self) -> dict[str, Any]:
        return dict(json.loads(self.site.ffd("describe", f"{self.task}[0]", "-o", "json"))["item"])

    def log(self) -> str:
        return self.site.ffd("logs", f"{self.task}#1:1")

    def assert_shown(self, pattern: str, closing_lines: str) -> None:
        assert re.search(f"warning: rl: {pattern}", closing_lines), closing_lines
        for command in ("why", "describe"):
            for ref in (self.name, self.task):
                assert re.search(pattern, text := self.text(command, ref)), (command, ref, text)


class Scenario:
    """The checks for one cluster. `stop` kills its daemon, and `start` starts it again."""

    def __init__(self, site: Site, stop: Callable[[], object], start: Callable[[], object], host: str) -> None:
        self.site, self._stop, self._start, self.host = site, stop, start, host

    @contextmanager
    def outage(self) -> Iterator[None]:
        self._stop()
        try:
            yield
        finally:
            self._start()

    def check_restarts(self) -> None:
        """The trainer outlasts a crash, a crash and a hang while no daemon runs, and a frozen server."""
        gang = Gang(self.site, "restarts", self.host, "patient", restart=9)
        gang.order("crash")
        gang.wait_for_warning(f"{REPLICA} restarted once, at {TIME}: {CRASH}")
        gang.wait_for_start(2)
        with self.outage():
            gang.order("kill")
            gang.wait_for_start(3)
        gang.wait_for_warning(f"restarted 2 times, most recently at {TIME}: exit code 3(?!:)")  # not the first error
        with self.outage():
            gang.order("hang")
        gang.wait_for_start(4)
        gang.order("freeze")
        gang.wait_for_start(5)
        gang.order("slow")
        gang.wait_for("answers", gang.count("answers") + 6)
        gang.order("finish")

        closing_lines = gang.end()
        pattern = f"{REPLICA} restarted 4 times, most recently at {TIME}: it {re.escape(SILENCE)}"
        gang.assert_shown(pattern, closing_lines)
        page = json.loads(self.site.ffd("get", gang.name, "-o", "json"))
        assert (page["state"], page.get("doubts", []), gang.item()["attempt"]) == ("succeeded", [], 1), page
        log = gang.log()
        assert log.count("Stacks of rollout") == 2 and "in wait_for_engine" in log, log

    def check_blame(self) -> None:
        """The trainer dies of the server's crash, and keeps its own cause, which mentions the crash."""
        gang = Gang(self.site, "blame", self.host, "fragile", restart=3)
        gang.order("crash")
        closing_lines = gang.end()
        cause = gang.item()["cause"]
        assert (cause["kind"], cause["rank"], cause["exit_code"]) == ("error", 0, 7), cause
        own = "gang role trainer: exit code 7: ConnectionError: the server is gone"
        assert cause["message"] == f"{own}; shortly before, {REPLICA} had failed: {CRASH}", (cause, gang.log())
        gang.assert_shown(f"in attempt 1, {REPLICA} restarted once, at {TIME}: {CRASH}", closing_lines)

    def check_diff(self) -> None:
        """Two runs succeed, but the server of one has restarted."""
        calm, shaky = (Gang(self.site, name, self.host, "patient", restart=1) for name in ("calm", "shaky"))
        shaky.order("crash")
        shaky.wait_for_warning("restarted once")
        assert f"rl: {REPLICA} restarted once" in shaky.text("ls")
        for gang in (calm, shaky):
            gang.order("finish")
            gang.end()
        assert "restarts of services in rl: 0 -> 1" in calm.text("diff", "calm", "shaky")

    def check_lost(self) -> None:
        """A server without `restart` hangs while no daemon runs. It is the cause, and the task is retried."""
        gang = Gang(self.site, "lost", self.host, "fragile", restart=0, retry={"max": 1, "backoff": "100ms"})
        with self.outage():
            gang.order("hang")
        gang.attempt = 2
        gang.order("finish")
        gang.end()
        first, second = gang.item()["attempts"]
        cause = first["cause"]
        assert (cause["kind"], cause["reason"], cause["rank"]) == ("timeout", "service-lost", 1), cause
        assert cause["message"] == f"{REPLICA} {SILENCE}" and not second.get("cause"), (cause, second)
        assert cause["message"] in gang.text("why", gang.name)
        assert "in wait_for_engine" in gang.log(), gang.log()

    def check_secret(self, secret: str, error: str) -> None:
        """The server prints a secret in its exception. The warning ends with `error`."""
        gang = Gang(self.site, "secret", self.host, "patient", restart=1, secrets={"KEY": secret})
        gang.order("crash")
        gang.wait_for_start(2)
        gang.order("finish")
        gang.end()
        assert gang.item()["warning"].endswith(f"+00:00: {error}"), gang.item()

    def check_all(self) -> None:
        self.check_restarts()
        self.check_blame()
        self.check_lost()
