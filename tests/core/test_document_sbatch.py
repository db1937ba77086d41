"""The `sbatch` field of a task."""

import pytest
from msgspec.structs import replace

from ffd.compiler.compile import compile_document
from ffd.core import events as ev
from ffd.core.cluster.batch_pools import SBATCH_POOL
from ffd.core.spec import SBATCH_RESOURCES, Template, Timeouts
from ffd.core.workflow.same_work import program
from ffd.testing.builders import spec, submit
from ffd.testing.cluster import Behaviour, Cluster


def compiled_task(fields, **workflow):
    compiled = compile_document({"tasks": {"t": fields}, **workflow})
    assert not compiled.faults
    return compiled.spec.tasks[0]


def test_the_arguments_are_kept_and_the_environment_is_inherited():
    task = compiled_task({"sbatch": ["--array=0-9", "job.sh", 3, "${{ item }}"], "foreach": [1]})
    assert task.argv == ("--array=0-9", "job.sh", "3", Template(("", "item", "")))
    assert task.env["FFD_INHERIT_ENV"] == "1"


def test_submitting_a_script_is_other_work_than_running_it():
    submitted = compiled_task({"sbatch": ["./job.sh"]})
    run = compiled_task({"command": ["./job.sh"], "inherit_env": True})
    assert program(submitted, "t") != program(run, "t")


def test_only_the_defaults_that_apply_are_taken():
    defaults = {"resources": {"gpus": 1}, "timeout": "1h", "inherit_env": False, "run": "true", "retry": 2}
    task = compiled_task({"sbatch": ["job.sh"]}, defaults=defaults)
    assert (task.resources, task.timeouts, task.retry.max_count) == (SBATCH_RESOURCES, Timeouts(), 2)


def test_a_sub_workflow_keeps_the_field():
    compiled = compile_document({"tasks": {"t": {"use": {"tasks": {"job": {"sbatch": ["job.sh"]}}}}}}).spec
    [task] = [task for task in compiled.tasks if task.kind == "sbatch"]
    assert (task.argv, task.resources, task.env["FFD_INHERIT_ENV"]) == (("job.sh",), SBATCH_RESOURCES, "1")


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"sbatch": []}, "got an empty list"),
        ({"sbatch": "job.sh"}, "expected a list"),
        ({"sbatch": ["sbatch", "job.sh"]}, "only the arguments"),
        ({"run": "true"}, "`run` and `sbatch`"),
        ({"roles": {"a": {"run": "true"}}}, "`sbatch`"),
        ({"resources": {"gpus": 1}}, "`resources` cannot be combined"),
        ({"timeout": "1h"}, "`timeout` cannot be combined"),
        ({"inherit_env": False}, "`inherit_env` cannot be combined"),
        ({"secrets": {"KEY": "key"}}, "`secrets` cannot be combined"),
    ],
)
def test_conflicts_are_refused(fields, message):
    [fault] = compile_document({"tasks": {"t": {"sbatch": ["job.sh"], **fields}}}).faults
    assert message in fault.message


@pytest.mark.safety
@pytest.mark.parametrize(("kind", "attempts_count"), [("sbatch", 2), ("command", 3)])
def test_a_higher_priority_preempts_no_job_script(kind, attempts_count):
    task = replace(compiled_task({"sbatch": ["job.sh"]}), kind=kind)
    world = Cluster((replace(SBATCH_POOL.node, slot_count=1),), {"t": Behaviour(run_ms=86_400_000)})
    world.send(submit(spec(task, priority=100)))
    world.run(1_000)
    world.send(submit(spec(task, priority=900)))
    world.run()
    assert len(world.of(ev.AttemptEnded)) == attempts_count


CANCELLED = Behaviour(run_ms=1_000, kind="item-cancelled", exit_code=-1, message="Slurm job 12 ended as CANCELLED")


@pytest.mark.safety
@pytest.mark.parametrize(
    ("sibling", "expected"), [(Behaviour(), "succeeded"), (Behaviour(run_ms=5_000, exit_code=1), "cancelled")]
)
def test_a_cancelled_job_stops_no_other_task_but_a_failed_one_does(sibling, expected):
    job = {"sbatch": ["job.sh"]}
    tasks = {"t": {**job, "foreach": [1, 2]}, "other": job, "after": {**job, "needs": ["t"]}}
    script = {"t[0]": CANCELLED, "t[1]": sibling, "other": Behaviour(run_ms=3_600_000)}
    world = Cluster((replace(SBATCH_POOL.node, slot_count=9),), script)
    world.send(submit(compile_document({"fail_fast": True, "tasks": tasks}).spec))
    world.run()
    states = world.states()
    assert (states[""], states["t"], states["other"]) == ("failed", "failed", expected)
    assert not any(attempt.task == "after" for attempt in world.launch_requests)
