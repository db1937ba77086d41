"""The workflows that stall four 8-GPU nodes: a service, a gang that needs every node, and jobs behind that gang.

The jobs have no estimate, `retry` or `checkpoint`, so they cannot use the reserved nodes. With `OVERTAKES`, the first
job starts and makes the reservation take effect. That leaves 27 GPUs reserved and unused.
"""

import json

from ffd.core.commands import Submit
from ffd.testing.builders import from_yaml, submit

OVERTAKES = {"overtakes_count": 1}
NAMES = {"apps": "endpoint.1/serve of apps", "llm": "pretrain.1/train of llm"}


def documents(**service_fields) -> list[tuple[str, dict]]:
    """Return each workflow's project and document, in the order in which to submit them."""
    long = {"run": "sleep 100000", "env": {"VIRTUAL_DURATION": "200h"}}
    tasks = [
        ("apps", "endpoint", {"serve": {**long, "resources": {"gpus": 1}, **service_fields}}),
        ("llm", "pretrain", {"train": {**long, "resources": {"gpus": 8}, "gang": 4}}),
        ("vision", "first", {"tune": {**long, "resources": {"gpus": 4}}}),
        ("vision", "second", {"tune": {**long, "resources": {"gpus": 4}}}),
    ]
    return [(project, {"name": name, "tasks": each}) for project, name, each in tasks]


def submissions(**service_fields) -> list[Submit]:
    return [submit(from_yaml(json.dumps(each)), project=project) for project, each in documents(**service_fields)]
