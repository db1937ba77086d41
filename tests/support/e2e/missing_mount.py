"""Queue the separate runs of three users on a cluster where one machine lacks their data, on any runtime.

Each run needs a whole machine. Those that find the data keep theirs until the end, so only the broken one is ever free.
"""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from support.waiting import eventually

USERS = ("ann", "bob", "cy")
WAIT_S = 300
SCRIPT = """
until [ -e "$SHARED/start" ]; do sleep 0.5; done
test -e "$DATA" || exit 1
touch "$SHARED/$NAME.works"
until [ -e "$SHARED/finish" ]; do sleep 0.5; done
"""


class Runs:
    """The users' runs. `ffd(*arguments, user="")` returns a command's output, and tasks can write to `shared`."""

    def __init__(self, ffd: Callable[..., str], shared: Path) -> None:
        self._ffd = ffd
        self._shared = shared
        self.names: list[str] = []

    def submit(self, count: int, fields: dict[str, Any]) -> None:
        """Submit runs that wait for `start`. The task's `fields` must set the variables SHARED and DATA."""
        for _ in range(count):
            name = f"run-{len(self.names)}"
            task = fields | {"run": SCRIPT, "env": fields["env"] | {"NAME": name}}
            path = self._shared / f"{name}.json"
            path.write_text(json.dumps({"name": name, "tasks": {"train": task}}))
            self._ffd("submit", path, user=USERS[len(self.names) % len(USERS)])
            self.names.append(name)

    def start(self) -> None:
        (self._shared / "start").touch()

    def events(self, kind: str, *run: str) -> list[dict[str, Any]]:
        """Return the data of a run's events of one type, or of the cluster's."""
        events = map(json.loads, self._ffd("events", *run, "--export").splitlines())
        return [event["data"] for event in events if event["type"] == kind]

    def until_rest(self, kind: str, count: int = 1) -> dict[str, Any]:
        """Wait until so many rests of a kind have started, and return the last of them."""

        def rests() -> list[dict[str, Any]]:
            return [rest for rest in self.events("node.rest_started") if rest["kind"] == kind]

        return eventually(rests, lambda found: len(found) >= count, timeout_s=WAIT_S)[count - 1]

    def until_working(self, count: int) -> None:
        eventually(lambda: len(list(self._shared.glob("*.works"))), count.__eq__, timeout_s=WAIT_S)

    def finish(self) -> list[str]:
        """Let all runs end, and return those that failed. Check that no rest ended early or became a quarantine."""

        def states() -> dict[str, str]:
            return {run["name"]: run["state"] for run in json.loads(self._ffd("ls", "-o", "json"))}

        (self._shared / "finish").touch()
        ended = eventually(states, lambda found: set(found.values()) <= {"succeeded", "failed"}, timeout_s=WAIT_S)
        assert not any(end.get("reason") for end in self.events("node.rest_ended"))
        assert not self.events("node.quarantined")
        return [name for name in self.names if ended[name] == "failed"]
