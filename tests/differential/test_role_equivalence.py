"""Moving a task's program into a gang role, beside a service, does not change what that program is given."""

from random import Random

import pytest
from msgspec.structs import replace
from support.differential.random_pipelines import Features, random_pipeline

from ffd.compiler import compile_document
from ffd.core.roles import lead_task

pytestmark = pytest.mark.slow

PROGRAM_FIELDS = ("run", "command", "args", "call", "with")
OPTIONAL_FIELDS = ("image", "python", "env", "files", "secrets", "resources")  # may also stay in the task


def with_roles(task: dict, rng: Random) -> dict:
    moved = [*PROGRAM_FIELDS, *(field for field in OPTIONAL_FIELDS if rng.random() < 0.7)]
    role = {field: task[field] for field in moved if field in task}
    role |= {field: value for field, value in task.get("gang", {}).items() if field != "success"}
    service = {"service": True, "run": "serve", "python": False}
    rest = {field: value for field, value in task.items() if field not in (*moved, "gang")}
    return rest | {"roles": {"server": service, "main": role}}


@pytest.mark.parametrize("seed", range(30))
def test_the_lead_role_compiles_like_a_plain_task(seed):
    rng = Random(seed)
    features = Features(
        is_local=bool(seed % 2), image="any", claim="any", sub_path="any", s3={"AWS_REGION": "any"}, bucket="s3://any"
    )
    document = random_pipeline(rng, features).document()
    plain = compile_document(document).spec
    compiled = compile_document(
        document | {"tasks": {name: with_roles(task, rng) for name, task in document["tasks"].items()}}
    )
    assert compiled.spec is not None, compiled.faults
    for expected, task in zip(plain.tasks, compiled.spec.tasks, strict=True):
        lead = lead_task(task)
        assert (lead.gang.replicas, lead.gang.launcher) == (expected.gang.replicas, expected.gang.launcher)
        assert replace(lead, gang=expected.gang) == expected
