"""Users and their runs, for the tests of access to tasks."""

from msgspec.structs import replace

from ffd.plugins.ports import Grant, Principal
from support.api.scripted import Served

ANA = Principal("ana", projects=(), permissions=(), grants=(Grant("team", "write"),))
READER = replace(ANA, grants=(Grant("team", "read"), Grant("other", "write")))


def add_run(daemon: Served, by: str, retried_by: str = "") -> str:
    page = daemon.engine.add("llm", "team")
    daemon.engine.add_task(page.id, "train")
    daemon.engine.pages[page.id] = replace(daemon.engine.pages[page.id], by=by, retried_by=retried_by)
    return str(page.id)
