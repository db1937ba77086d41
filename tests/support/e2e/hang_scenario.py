"""A hung gang names the awaited rank and replaces only its node, on any runtime with three nodes (`hanging_ranks`)."""

import json
import shutil
from itertools import product
from pathlib import Path

from support.e2e.incident_scenario import WAIT_S, Site

ENDINGS = ("watchdog", "timeout")


def check_hang(site: Site, ending: str) -> None:
    """Run a gang whose hang is ended by one of `ENDINGS`."""
    project = site.shared / ending
    project.mkdir()
    shutil.copy(Path(__file__).with_name("hanging_ranks.py"), project)
    train = {
        "gang": 2,
        "needs": ["allocate"],
        "command": [site.python, "hanging_ranks.py", ending],
        "retry": {"max": 1, "backoff": "100ms"},
        "checkpoint": {"path": "out", "grace": "4s" if ending == "watchdog" else "1s"},
        "timeout": {"idle": "5s" if ending == "timeout" else "5m"},
    }
    tasks = {"allocate": {"gang": 3, "run": "true"}, "train": train}  # On Slurm, only an allocated node is free.
    (project / "flow.json").write_text(
        json.dumps({"name": ending, "code": ".", "defaults": site.fields, "tasks": tasks})
    )
    site.ffd("submit", project / "flow.json")
    site.ffd("wait", ending, "--timeout", f"{WAIT_S}s")

    first, second = json.loads(site.ffd("describe", f"{ending}/train[0]", "-o", "json"))["item"]["attempts"]
    healthy, sick = first["nodes"]
    cause = first["cause"]
    log = site.ffd("logs", f"{ending}/train#1")
    hang = cause.get("hang") or {}
    assert [hang.get(name) for name in ("kind", "rank", "replica", "node")] == ["awaited", 1, 1, sick], (cause, log)
    assert healthy in second["nodes"] and sick not in second["nodes"], (first, second)
    if ending == "watchdog":
        assert (cause["kind"], cause["rank"], cause["node"], cause["exit_code"]) == ("error", 0, healthy, 1)
        assert hang["text"].startswith(f"3 ranks waited in all_reduce 7 (train.py:26 in step) for rank 1 on {sick}")
        assert "rank 1 had made no call since all_reduce 6" in log
    else:
        assert (cause["kind"], cause["reason"]) == ("timeout", "idle")
        assert f"in all_reduce for rank 1 on {sick}, stuck at hanging_ranks.py:" in hang["text"]
        assert hang["text"] in log
    for command, ref in product(("why", "describe"), (ending, f"{ending}/train")):
        assert hang["text"] in " ".join(site.ffd(command, ref).split()), (command, ref)
