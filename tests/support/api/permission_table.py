"""How the permission matrix calls each operation. Every entry of `operation_table.OPERATIONS` needs one line here.

The matrix fills in each request field or path parameter that has a standard name, such as `ref`, `project` or `task`
(see `test_api_permission_matrix.standard_fields`). An entry only adds the other fields that a valid request needs.
"""

from typing import Any, NamedTuple

from msgspec.msgpack import encode

from ffd.protocol.schedule_shapes import SchedulePage, Timetable
from ffd.protocol.shapes import Submission

WORKFLOW = "workflow"  # acts on one workflow; in a project that the caller cannot see, it does not exist
PROJECT = "project"  # acts on the project that the request names
FILTER = "filter"  # lists objects; for a project that the caller cannot see, the list is empty or forbidden
DAEMON = "daemon"  # concerns no project

SOURCE = "tasks: {t: {run: echo}}"
SECRET = {"id": "wandb", "key": "key", "name": "wandb/key"}
SCHEDULE = {"id": "nightly", "name": "nightly"}
FORCED_SCHEDULE = {**SCHEDULE, "force": True}  # It belongs to another user.


class Case(NamedTuple):
    """The requests for one operation.

    Attributes:
        scope: What the operation acts on.
        fields: Values for request fields, query parameters and path parameters, by name.
        fails: The error code that the request gets after it has passed the permission check, if it cannot succeed.
            A change must succeed, so that its audit entry is checked. Add what it needs to `records_of`.
        action: The action in the audit entry, if it is not the operation's name.
    """

    scope: str
    fields: dict[str, Any] = {}
    fails: str = ""
    action: str = ""


def records_of(project: str) -> dict[str, bytes]:
    """Return the records that each project has before each call."""
    schedule = SchedulePage(name="nightly", project=project, timetable=Timetable("@daily"), owner="u", paused="yes")
    return {
        f"secret/{project} wandb/key": b"damaged",
        f"schedule/{project} nightly": encode(schedule),
        f"schedule-submission/{project} nightly": encode(Submission(source=SOURCE.encode(), project=project)),
    }


CASES = {
    "health": Case(DAEMON, fails="unsupported"),
    "ready": Case(DAEMON),
    "schema": Case(DAEMON),
    "openapi": Case(DAEMON),
    "login_providers": Case(DAEMON),
    "submit": Case(PROJECT, {"source": SOURCE}),
    "get": Case(WORKFLOW),
    "list": Case(FILTER),
    "tasks": Case(WORKFLOW),
    "items": Case(WORKFLOW),
    "attempts": Case(WORKFLOW),
    "spec": Case(WORKFLOW),
    "explain": Case(WORKFLOW),
    "watch": Case(FILTER, {"ref": "", "token": "0.0", "until_now": True}),
    "live": Case(FILTER, {"ref": "", "list": "workflows"}),
    "story": Case(WORKFLOW),
    "read_log": Case(WORKFLOW, fields={"text": "a"}),
    "follow_log": Case(WORKFLOW),
    "series": Case(WORKFLOW),
    "diff": Case(WORKFLOW),
    "cancel": Case(WORKFLOW),
    "suspend": Case(WORKFLOW),
    "resume": Case(WORKFLOW),
    "retry": Case(WORKFLOW),
    "restart": Case(WORKFLOW),
    "preview_retry": Case(WORKFLOW),
    "set_priority": Case(WORKFLOW, {"priority": 5}),
    "set_after": Case(WORKFLOW, {"after": ""}),
    "set_tag": Case(WORKFLOW, {"tag": "prod"}),
    "set_description": Case(WORKFLOW, {"description": "baseline"}),
    "set_ttl": Case(WORKFLOW, {"ttl": "never"}),
    "remove": Case(WORKFLOW, {"items": [0]}),
    "approve": Case(WORKFLOW),
    "exec": Case(WORKFLOW),
    "port_forward": Case(WORKFLOW, {"port": 80}),
    "copy_files": Case(WORKFLOW, {"path": "out"}),
    "renew_session": Case(DAEMON, fails="not_found"),
    "set_schedule": Case(
        PROJECT, {**FORCED_SCHEDULE, "source": SOURCE, "cron": "@daily", "timetable": {"cron": "@daily"}}
    ),
    "schedules": Case(FILTER),
    "get_schedule": Case(PROJECT, SCHEDULE),
    "pause_schedule": Case(PROJECT, SCHEDULE),
    "resume_schedule": Case(PROJECT, SCHEDULE),
    "run_schedule": Case(PROJECT, SCHEDULE, action="submit"),
    "remove_schedule": Case(PROJECT, FORCED_SCHEDULE),
    "secrets": Case(FILTER),
    "set_secret": Case(PROJECT, {**SECRET, "value": "a value"}),
    "remove_secret": Case(PROJECT, SECRET),
    "rotate_secret_key": Case(DAEMON),
    "stack": Case(WORKFLOW, {"replica": 0}),
    "nodes": Case(DAEMON),
    "node_failures": Case(DAEMON),
    "node": Case(DAEMON, {"id": "n1", "name": "n1"}),
    "gpus": Case(DAEMON),
    "cordon": Case(DAEMON, {"id": "n1", "nodes": ["n1"]}),
    "uncordon": Case(DAEMON, {"id": "n1", "nodes": ["n1"]}),
    "drain": Case(DAEMON, {"id": "n1", "nodes": ["n1"]}),
    "queue": Case(FILTER),
    "tenants": Case(DAEMON),
    "quotas": Case(DAEMON, {"id": "-", "tenant": "/"}),
    "shares": Case(DAEMON),
    "usage": Case(PROJECT),
    "idle_gpus": Case(PROJECT),
    "set_tenant": Case(DAEMON, {"id": "team", "weight": 9}),
    "set_quota": Case(DAEMON, {"id": "team", "quotas": {"gpus": 9}}),
    "preview_quota": Case(DAEMON, {"id": "team", "quotas": {"gpus": 9}}),
    "remove_tenant": Case(DAEMON, {"id": "team"}),
    "grant_role": Case(PROJECT, {"subject": "user:new", "role": "read"}),
    "revoke_role": Case(PROJECT, {"subject": "user:old", "role": "read"}),
    "roles": Case(PROJECT),
    "audit": Case(PROJECT, {"limit": 1}),
    "get_user": Case(DAEMON, {"name": "old"}),
    "block_user": Case(DAEMON, {"name": "old"}),
    "unblock_user": Case(DAEMON, {"name": "gone"}),
    "can": Case(DAEMON, {"verb": "submit"}),
    "notify": Case(WORKFLOW),
    "sinks": Case(DAEMON),
    "replay_sink": Case(DAEMON, {"id": "bus", "name": "bus"}),
    "whoami": Case(DAEMON),
    "status": Case(DAEMON),
    "leader": Case(DAEMON),
    "metrics": Case(DAEMON),
    "tenant_metrics": Case(DAEMON),
    "read_artifact": Case(WORKFLOW, {"name": "model"}, fails="not_found"),
    "storage": Case(PROJECT),
    "disk_usage": Case(PROJECT, {"ref": ""}),
    "drop_cache": Case(PROJECT),
    "read_blob": Case(PROJECT, {"sha256": "0" * 64}, fails="unsupported"),
    "write_blob": Case(PROJECT, {"sha256": "0" * 64}, fails="unsupported"),
    "snapshot": Case(DAEMON),
    "stop": Case(DAEMON),
    "inputs": Case(DAEMON),
    "set_output": Case(DAEMON, fails="invalid"),
    "save_checkpoint": Case(DAEMON, fails="invalid"),
    "get_checkpoint": Case(DAEMON),
    "progress": Case(DAEMON, fails="invalid"),
    "heartbeat": Case(DAEMON),
    "report_phase": Case(DAEMON, fails="invalid"),
    "append_log": Case(DAEMON, fails="unsupported"),
    "provide_uv": Case(DAEMON, fails="unsupported"),
    "take_value": Case(DAEMON, fails="invalid"),
    "barrier": Case(DAEMON, {"name": "b"}),
}
