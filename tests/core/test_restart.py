"""Test the `Restart` command on the pipeline prepare -> train -> evaluate, with other work always pending."""

from random import Random

import pytest
from support import effort

from ffd.compiler import compile_document
from ffd.core import events as ev
from ffd.core.commands import Approve, Cancel, Restart, Restarted, Resume, SetTenant
from ffd.core.reports import CheckpointReported, InputsRead
from ffd.errors import Refusal
from ffd.testing.builders import attempt, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views import why

MINUTE, HOUR = 60_000, 3_600_000
OLD, NEW = "a" * 64, "b" * 64
TASKS = {
    "prepare": {"command": ["prepare", "${{ params.data }}"], "cache": True},
    "train": {
        "needs": ["prepare"],
        "command": ["train", "${{ params.lr }}"],
        "gang": 3,
        "resources": {"gpus": 2},
        "checkpoint": {"path": "out"},
        "cache": True,
    },
    "evaluate": {"needs": ["train"], "command": ["evaluate"], "cache": True},
}


def compiled(document):
    result = compile_document(document)
    assert result.spec is not None, result.faults
    return result.spec


def pipeline(top=(), **changes):
    """Compile the pipeline with changed fields of its tasks. None removes a field."""
    merged = {name: TASKS.get(name, {}) | changes.get(name, {}) for name in TASKS | changes}
    tasks = {name: {key: value for key, value in task.items() if value is not None} for name, task in merged.items()}
    return compiled({"name": "llm", "params": {"lr": 1, "data": "a"}, "tasks": tasks, **dict(top)})


def started(spec=None, script=(), before=(), during=()):
    script = {"train": Behaviour(run_ms=HOUR, stop_ms=5_000), "job": Behaviour(run_ms=20 * MINUTE), **dict(script)}
    cluster = Cluster(nodes(4, gpu_count=2, gpu_type="H100"), script)
    cluster.send(*before, submit(spec or pipeline(), code=OLD, by="ann"))
    cluster.send(*during)
    cluster.run(5_000)
    job = {"run": "job", "foreach": list(range(12)), "resources": {"gpus": 2}}
    cluster.send(submit(compiled({"name": "rest", "tasks": {"job": job}}), project="other"))
    cluster.run(MINUTE)
    return cluster


def restart(cluster, **fields):
    return cluster.send(Restart(**{"workflow": 1, "task": "train", "by": "ann", **fields}))[0]


def nodes_of(cluster, number):
    return {place.node for place in cluster.launch_requests[attempt("train", number)].places}


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("crashes", [False, True])
def test_new_code_and_params_run_on_the_same_nodes_from_the_last_checkpoint(replicas, crashes):
    spec = pipeline(train={"gang": replicas})
    cluster = started(spec)
    answer = restart(cluster, task="", spec=spec, given={"lr": 2}, code=NEW, key="k")
    assert any("results of prepare" in warning for warning in answer.warnings)
    cluster.send(CheckpointReported(attempt("train"), {"step": 7}))  # during the grace period
    if crashes:
        cluster.restart()
    cluster.run(6_000)
    assert restart(cluster, key="k").duplicate
    launch = cluster.launch_requests[attempt("train", 2)]
    assert (launch.argv, launch.staging.code) == (("train", "2"), NEW)
    assert (launch.restored, launch.forgotten_count) == ({"step": 7}, 0)
    assert nodes_of(cluster, 2) == nodes_of(cluster, 1)
    cluster.run()
    assert cluster.states()[""] == "succeeded"
    assert cluster.launch_requests[attempt("evaluate")].staging.code == NEW
    row = cluster.ledger.rows_of(1).workflows[1]
    assert OLD.encode() in row and NEW.encode() in row  # so the blob collector keeps both


@pytest.mark.safety
@pytest.mark.parametrize(
    ("fields", "reads_params", "cached"),
    [
        ({}, False, "prepare train evaluate"),
        ({"spec": pipeline(train={"retry": 3}), "code": OLD}, False, "prepare train evaluate"),
        ({"pause": True}, False, "prepare evaluate"),  # The key of evaluate names the attempt of train.
        ({"spec": pipeline(), "given": {"lr": 2}}, False, "prepare evaluate"),
        ({"spec": pipeline(), "given": {"lr": 2}}, True, "prepare"),
        ({"spec": pipeline(), "code": NEW}, False, "prepare"),
    ],
)
def test_result_of_mixed_work_is_not_cached(fields, reads_params, cached):
    cluster = started(during=[InputsRead(attempt("prepare"))] * reads_params)
    assert isinstance(restart(cluster, **fields), Restarted)
    cluster.send(Resume(workflow=1))
    cluster.run()
    assert [event.attempt.task for event in cluster.of(ev.ResultKept)] == cached.split()


def test_smaller_gang_frees_the_rest():
    cluster = started()
    restart(cluster, spec=pipeline(train={"gang": 2}))
    cluster.run(6_000)
    assert len(nodes_of(cluster, 2)) == 2 and nodes_of(cluster, 2) < nodes_of(cluster, 1)
    assert cluster.state.workflows[2].tasks["job"].counts()["running"] == 2


def test_larger_gang_preempts_nothing_and_starts_later():
    cluster = started()
    assert "more replicas" in restart(cluster, spec=pipeline(train={"gang": 4})).warnings[0]
    cluster.run()
    assert len(nodes_of(cluster, 2)) == 4 and len(cluster.of(ev.AttemptStopping)) == 1


def test_node_is_replaced_by_the_next_free_one():
    cluster = started()
    slow = min(nodes_of(cluster, 1))
    restart(cluster, without=(slow,))
    cluster.run(20 * MINUTE)
    assert slow not in nodes_of(cluster, 2)


def test_paused_task_keeps_its_nodes_and_can_be_changed():
    cluster = started()
    assert restart(cluster, pause=True).held_until_at_ms > cluster.now_ms + 5 * MINUTE
    cluster.run(5 * MINUTE)
    assert restart(cluster, spec=pipeline(), given={"lr": 3}).state == "suspended"
    cluster.restart()
    assert attempt("train", 2) not in cluster.launch_requests
    cluster.send(Resume(workflow=1))
    assert nodes_of(cluster, 2) == nodes_of(cluster, 1)
    assert cluster.launch_requests[attempt("train", 2)].argv == ("train", "3")


def test_bad_code_is_taken_back_during_the_backoff():
    spec = pipeline(train={"retry": {"max": 1, "backoff": "4m"}})
    cluster = started(spec, {"train#2": Behaviour(exit_code=1)})
    restart(cluster, spec=spec, code=NEW)
    cluster.run(MINUTE)
    restart(cluster, spec=spec, code=OLD)
    assert cluster.launch_requests[attempt("train", 3)].staging.code == OLD
    assert nodes_of(cluster, 3) == nodes_of(cluster, 1)


def test_maximum_run_time_is_not_renewed():
    cluster = started(before=[SetTenant(tenant="default", max_run_ms=30 * MINUTE)])
    for _ in range(2):
        cluster.run(12 * MINUTE)
        assert "maximum run time is left" in restart(cluster).warnings[-1]
        cluster.restart()
    cluster.run(6 * MINUTE)
    assert cluster.of(ev.WorkflowEnded)[0].cause.kind == "timeout"


def test_one_item_of_a_sweep_restarts_alone():
    spec = pipeline(train={"gang": 1, "foreach": [1, 2, 3]})
    cluster = started(spec, {"train[2]": Behaviour()})
    assert "applies to all items" in restart(cluster, item=1, spec=spec).message
    assert "already succeeded" in restart(cluster, spec=spec, given={"lr": 2}).message
    restart(cluster, item=1)
    assert [event.attempt.item for event in cluster.of(ev.AttemptStopping)] == [1]


@pytest.mark.safety
@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"task": "trian"}, "has no task"),
        ({"task": "prepare"}, "has already ended"),
        ({"task": "evaluate"}, "has not started"),
        ({"item": 1}, "has no item 1"),
        ({"if_round": 2}, "is in round 1"),
        ({"without": ("n9",)}, "there is no node"),
        ({"without": ("n1", "n2")}, "does not fit"),
        ({"without": ("n1",) * 65}, "at most 64"),
        ({"spec": pipeline(), "given": {"rl": 2}}, "rl"),
        ({"spec": pipeline(), "given": {"data": "b"}}, "change prepare, which has already run"),
        ({"spec": pipeline(extra={"run": "x"})}, "add or remove tasks (extra)"),
        ({"spec": pipeline({"name": "vision"})}, "the file is for the workflow vision"),
        ({"spec": pipeline({"timeout": "1h"})}, "the workflow's `timeout`"),
        ({"spec": pipeline(evaluate={"needs": None})}, "`needs` of evaluate"),
        ({"spec": pipeline(train={"gang": 5})}, "could not start again"),
        ({"spec": pipeline(train={"foreach": [1, 2]})}, "`foreach`"),
        ({"spec": pipeline(train={"checkpoint": None})}, "`checkpoint` of train"),
        ({"spec": pipeline(train={"checkpoint": {"path": "new"}})}, "`checkpoint.path` of train"),
        ({"spec": pipeline(train={"workdir": "/data"})}, "`workdir` of train"),
    ],
)
def test_refusal_changes_nothing(fields, message):
    cluster = started()
    count = len(cluster.event_log)
    assert message in restart(cluster, pause=True, **fields).message
    assert all(isinstance(event, ev.UsageNoted) for _, event in cluster.event_log[count:])


@pytest.mark.safety
def test_param_cannot_move_the_checkpoints():
    spec = pipeline(train={"checkpoint": {"path": "/out/${{ params.lr }}"}})
    assert "`checkpoint.path`" in restart(started(spec), spec=spec, given={"lr": 2}).message


@pytest.mark.safety
def test_only_an_approver_changes_approved_work_or_removes_a_gate():
    gate = {"approve": ["group:leads"]}
    spec = pipeline(prepare=gate)
    cluster = started(spec, during=[Approve(workflow=1, task="prepare", groups=("leads",))])
    for change in ({"code": NEW}, {"given": {"lr": 2}}):
        assert restart(cluster, spec=spec, **change).code == "forbidden"
    assert isinstance(restart(cluster), Restarted)
    assert isinstance(restart(cluster, spec=spec, code=NEW, groups=("leads",)), Restarted)
    cluster = started(pipeline(evaluate=gate))
    assert restart(cluster, spec=pipeline()).code == "forbidden"
    assert isinstance(restart(cluster, spec=pipeline(evaluate=gate), code=NEW), Restarted)


@pytest.mark.safety
@pytest.mark.parametrize(("old", "new"), [("staging", "production"), ([1], [True])])
def test_approval_covers_the_params_that_a_waiting_task_can_read_through_the_sdk(old, new):
    spec = pipeline(
        {"params": {"lr": 1, "data": "a", "target": old}},
        review={"run": "review", "approve": ["group:leads"]},
        evaluate={"needs": ["train", "review"]},
    )
    cluster = started(spec, during=[Approve(workflow=1, task="review", groups=("leads",))])
    assert restart(cluster, spec=spec, given={"target": new}).code == "forbidden"
    assert isinstance(restart(cluster, spec=spec), Restarted)


@pytest.mark.safety
@pytest.mark.parametrize("fails", ["build", "deploy"])
@pytest.mark.parametrize("is_rejected", [False, True])
def test_approval_covers_a_task_that_a_plain_retry_would_run(fails, is_rejected):
    spec = pipeline(
        {"fail_fast": False},
        review={"run": "review", "approve": ["group:leads"]},
        build={"run": "build"},
        deploy={"run": "deploy", "needs": ["review", "build"]},
    )
    decision = Approve(workflow=1, task="review", groups=("leads",), reject=is_rejected)
    answer = restart(started(spec, {fails: Behaviour(exit_code=1)}, during=[decision]), spec=spec, code=NEW)
    assert isinstance(answer, Restarted) if is_rejected else answer.code == "forbidden"  # A rejected gate asks again.


@pytest.mark.safety
@pytest.mark.parametrize(
    ("train", "lr", "message"),
    [
        ({"command": ["train", "${{ 64 / params.lr }}"]}, 0, "zero"),
        ({"env": {"SIZE": "${{ ['s', 'm'][params.lr] }}"}}, 2, "could not start again"),
        ({"foreach": [1, 2], "gang": 1, "resources": {"gpus": "${{ item * params.lr }}"}}, 2, "could not start again"),
        ({"foreach": [1, 2], "gang": "${{ item * params.lr }}"}, -1, "could not start again"),
    ],
)
def test_value_that_would_fail_at_launch_stops_nothing(train, lr, message):
    spec = pipeline(train=train)
    cluster = started(spec)
    assert message in restart(cluster, spec=spec, given={"lr": lr}).message
    assert not cluster.of(ev.AttemptStopping)
    assert isinstance(restart(cluster, spec=spec), Restarted)


def test_item_with_its_own_size_must_fit_without_the_node():
    cluster = started(pipeline(train={"foreach": [4], "gang": "${{ item }}"}))
    assert "does not fit" in restart(cluster, without=("n1",)).message


@effort.each_seed(range(20), fresh=300)
def test_invariants_hold_for_any_change_at_any_moment(seed):
    """The cluster checks the allocations and the replay after every step, and the stored rows at every crash."""
    random = Random(seed)
    fixed = random.choice(({}, {}, {"foreach": [1, 2, 1]}, {"foreach": [1, 2, 1], "max_parallel": 2}))
    has_roles, top = random.random() < 0.25, random.choice(({}, {"max_parallel": 2}))

    def version():
        train = {
            "gang": random.choice((1, 2, 3, {"replicas": 4, "min": 2, "wait": "10s"})),
            "resources": {"gpus": random.choice((0, 1, 2, "${{ item }}" if fixed else 2))},
            "timeout": random.choice((None, {"queue": "9h"}, {"run": "2h", "start": "1m"})),
            "retry": {"max": 50, "backoff": "20s"},
            "cache": random.choice((None, True)),
        }
        if has_roles:
            server = {"run": "serve", "replicas": random.randint(1, 2), "resources": {"gpus": random.randint(0, 1)}}
            roles = {"server": server, "worker": {"run": "work", "replicas": random.randint(1, 2)}}
            train |= {"roles": roles, "gang": None, "command": None}
        return pipeline(top, train=train | fixed, side={"run": "side", "foreach": [1, 2, 3], "resources": {"gpus": 1}})

    script = {f"train#{random.randint(1, 6)}:0": Behaviour(exit_code=1) for _ in range(3)}
    cluster = started(version(), script | {"side[2]": Behaviour(run_ms=5 * MINUTE)})
    for _ in range(12):
        change = random.choice(({}, {"spec": version(), "code": random.choice((OLD, NEW))}, {"spec": version()}))
        without = (f"n{random.randint(1, 4)}",) * (random.random() < 0.2)
        assert isinstance(restart(cluster, pause=random.random() < 0.2, without=without, **change), Restarted | Refusal)
        assert why.explain(cluster.state, 1, "train", -1, cluster.now_ms).headline
        assert why.explain(cluster.state, 2, "job", -1, cluster.now_ms).headline
        cluster.run(random.choice((0, 50, 3_000, 7_000, MINUTE)))
        if random.random() < 0.3:
            cluster.restart()
        if random.random() < 0.5:
            cluster.send(Resume(workflow=1))
    is_cancelled = random.random() < 0.2
    cluster.send(Cancel(workflow=1) if is_cancelled else Resume(workflow=1))
    cluster.run()
    assert (cluster.states(1)[""], cluster.states(2)[""]) == ("cancelled" if is_cancelled else "succeeded", "succeeded")
