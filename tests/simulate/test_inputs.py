"""Test the parsing and validation of traces, synthetic workloads and node inventories.

Set FFD_GOLDEN=write to regenerate the expected error output.
"""

import gzip
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ffd.core.commands import SetQuota
from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.core.spec import Resources, Spec
from ffd.core.state.apply import State
from ffd.errors import Refusal
from ffd.host.config.settings import Scheduling, Settings, load
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate import files
from ffd.simulate.diagnostics import MAX_COUNTED_ERRORS, InvalidInput
from ffd.simulate.inventory import more_nodes, read_nodes
from ffd.simulate.live import quotas_of
from ffd.simulate.scenario import Scenario, limits_of, policy_of, read_workload, start
from ffd.simulate.trace import reader
from ffd.simulate.workload import Failures, Workload

GOLDEN = Path(__file__).parent / "golden"
EXAMPLES = Path(__file__).parents[2] / "config" / "examples" / "simulate"


def launch_request(task: str, item: int = 0, number: int = 1, workflow: int = 1) -> Launch:
    return Launch(AttemptId(workflow, task, item, number), "w.1", "p", ())


def read(tmp_path: Path, name: str, text: str, **options: Any) -> Workload:
    (tmp_path / name).write_text(text)
    return read_workload(str(tmp_path / name), **options)


def submissions(workload: Workload) -> list[tuple[int, Spec, str, Any]]:
    return [(at_ms, command.spec, command.project, tag) for at_ms, command, tag in workload.feed()]  # type: ignore[union-attr]


# ------------------------------------------------------------------------------------------------------------- csv


def test_each_row_becomes_a_gang_regardless_of_row_and_column_order(tmp_path: Path) -> None:
    text = (
        "tenant,gpus,duration_s,submit_s,name,gpu_type,cpus,memory,min_replicas,wait,checkpoint,retries,timeout\n"
        'a,16,1.5,20,"Nightly run, 1",H100|A100,4,64Gi,1,10m,true,3,1h\n'
        "\n"
        "b,2,0,10.25,,,500m,,,,,,\n"
    )
    (b_at, b, b_project, b_tag), (a_at, a, a_project, a_tag) = submissions(read(tmp_path, "t.csv", text))
    assert (a_at, b_at, a_project, b_project, a_tag, b_tag) == (20_000, 10_250, "a", "b", 1_500, 0)
    task = a.tasks[0]
    assert (a.name, b.name) == ("Nightly run, 1", "job")
    assert task.resources == Resources(8, ("H100", "A100"), cpu_millis=4_000, memory_bytes=64 << 30)
    assert (task.gang.replicas, task.gang.min_replicas, task.gang.wait_ms) == (2, 1, 600_000)
    assert (task.checkpoint is not None, task.retry.max_count, task.timeouts.run_ms) == (True, 3, 3_600_000)
    assert b.tasks[0].resources == Resources(2, cpu_millis=500)


@pytest.mark.parametrize(
    ("gpus", "replicas", "each", "expected"),
    [
        ("8", "", "", (1, 8)), ("16", "", "", (2, 8)), ("12", "", "", (2, 6)), ("11", "", "", (11, 1)),
        ("9", "", "", (3, 3)), ("0", "", "", (1, 0)), ("32", "8", "", (8, 4)), ("", "4", "8", (4, 8)),
        ("32", "", "4", (8, 4)), ("", "", "", (1, 0)), ("", "3", "", (3, 0)),
    ],
)  # fmt: skip
def test_gpus_are_split_into_equal_replicas(
    tmp_path: Path, gpus: str, replicas: str, each: str, expected: tuple[int, int]
) -> None:
    text = f"submit_s,duration_s,gpus,replicas,gpus_per_replica\n0,1,{gpus},{replicas},{each}\n"
    task = submissions(read(tmp_path, "t.csv", text))[0][1].tasks[0]
    assert (task.gang.replicas, task.resources.gpu_count) == expected


def test_equivalent_rows_share_one_spec(tmp_path: Path) -> None:
    rows = "".join(f"{k},{k % 7},1,p\n" for k in range(200))
    workload = read(tmp_path, "t.csv", "submit_s,duration_s,gpus,project\n" + rows)
    assert len({id(spec) for _, spec, _, _ in submissions(workload)}) == 1
    known = read(tmp_path, "t.csv", "submit_s,duration_s,gpus,project\n" + rows, knows=True)
    assert {spec.tasks[0].timeouts.run_ms for _, spec, _, _ in submissions(known)} == {1, *range(1_000, 7_000, 1_000)}


def test_number_of_distinct_job_names_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "NAMES_COUNT", 3)
    workload = read(tmp_path, "t.csv", "submit_s,duration_s,name\n" + "".join(f"0,1,x{k}\n" for k in range(5)))
    assert [spec.name for _, spec, _, _ in submissions(workload)] == ["x0", "x1", "x2", "job", "job"]
    assert workload.notes == ["the trace has more than 3 distinct job names; additional names were replaced by `job`"]


def test_gzip_is_decompressed_and_truncated_gzip_is_rejected(tmp_path: Path) -> None:
    compressed = gzip.compress(b"\xef\xbb\xbfsubmit_s,duration_s\n" + b"0,1\n" * 5_000)
    (tmp_path / "t.csv.gz").write_bytes(compressed)
    assert len(read_workload(str(tmp_path / "t.csv.gz"))) == 5_000
    (tmp_path / "t.csv.gz").write_bytes(compressed[:-20])
    with pytest.raises(Refusal, match=r"t\.csv\.gz: "):
        read_workload(str(tmp_path / "t.csv.gz"))
    with pytest.raises(Refusal, match="No such file"):
        read_workload(str(tmp_path / "missing.csv"))


def test_overlong_line_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "LINE_CHARS", 100)
    with pytest.raises(Refusal, match="a line exceeds the limit of 100 characters"):
        read(tmp_path, "t.csv", "submit_s,duration_s\n" + "0" * 200)


def test_parsing_stops_after_too_many_errors(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, "t.csv", "submit_s,duration_s\n" + "x,1\n" * (2 * MAX_COUNTED_ERRORS))
    assert (len(caught.value.faults), len(caught.value.texts)) == (50, 50)
    assert f"50 errors and at least {MAX_COUNTED_ERRORS - 50} more" in caught.value.message


# ----------------------------------------------------------------------------------------------------------- jsonl


def test_jsonl_line_is_a_workflow_with_task_durations(tmp_path: Path) -> None:
    text = (EXAMPLES / "graphs.jsonl").read_text()
    workload = read(tmp_path, "t.jsonl", text)
    (_, spec, project, tag), (at_ms, other, _, other_tag) = submissions(workload)
    assert (spec.name, project, at_ms, other.tasks[1].gang.replicas) == ("nightly", "research/llm", 1_800_000, 4)
    assert [workload.behave(launch_request("eval", item), tag).duration_ms for item in range(4)] == [
        300e3,
        420e3,
        600e3,
        600e3,
    ]
    assert workload.behave(launch_request("train"), other_tag) == Behaviour(3_600_000, 0)
    known = submissions(read(tmp_path, "t.jsonl", text, knows=True))[0][1]
    assert [task.timeouts.run_ms for task in known.tasks] == [600_000, 7_200_000, 600_000]


def test_jsonl_accepts_any_name_but_rejects_a_json_array(tmp_path: Path) -> None:
    text = '{"at_s": 60.0, "name": "预训练 2", "project": "LLM/", "tasks": {"a": {"duration_s": 1, "gang": 2.0}}}\n'
    ((_, spec, project, _),) = submissions(read(tmp_path, "t.jsonl", text))
    assert (spec.name, project, spec.tasks[0].gang.replicas) == ("预训练 2", "LLM", 2)
    with pytest.raises(InvalidInput, match="1 error") as caught:
        read(tmp_path, "t.json", f"[{text}]")
    assert "jq -c" in caught.value.faults[0].hint


@pytest.mark.parametrize("number", [2**64, -(2**64), 10**400], ids=["large", "negative", "beyond floats"])
@pytest.mark.parametrize(
    "line",
    [
        '{"at_s": N, "tasks": {"t": {"duration_s": 1}}}',
        '{"at_s": 0, "tasks": {"t": {"duration_s": N}}}',
        '{"at_s": 0, "tasks": {"t": {"duration_s": 1, "gang": N}}}',
    ],
)
def test_jsonl_rejects_huge_integers(tmp_path: Path, line: str, number: int) -> None:
    with pytest.raises(InvalidInput, match="1 error"):
        read(tmp_path, "t.jsonl", line.replace("N", str(number)))


def test_jsonl_duration_falls_back_to_the_task_environment(tmp_path: Path) -> None:
    text = '{"at_s": 0, "tasks": {"a": {"env": {"VIRTUAL_DURATION": "90s"}}, "b": {"duration_s": 1, "exit_code": 3}}}\n'
    workload = read(tmp_path, "t.jsonl", text)
    tag = submissions(workload)[0][3]
    launch = Launch(AttemptId(1, "a", 0, 1), "w.1", "p", (), env={"VIRTUAL_DURATION": "90s"})
    assert workload.behave(launch, tag).duration_ms == 90_000
    assert workload.behave(launch_request("b"), tag) == Behaviour(1_000, 3)


# ------------------------------------------------------------------------------------------------------- synthetic


def test_synthetic_workload_is_determined_by_its_seed(tmp_path: Path) -> None:
    text = (EXAMPLES / "research.yaml").read_text()
    first, second = read(tmp_path, "a.yaml", text), read(tmp_path, "b.yaml", text)
    assert [(at, tag) for at, _, _, tag in submissions(first)] == [(at, tag) for at, _, _, tag in submissions(second)]
    other = read(tmp_path, "c.yaml", text.replace("seed: 42", "seed: 43"))
    assert [at for at, *_ in submissions(other)] != [at for at, *_ in submissions(first)]


def test_synthetic_workload_matches_the_configured_distributions(tmp_path: Path) -> None:
    text = """\
for: 1000h
arrivals: {per_hour: 20}
tenants: {a: {share: 3}, b: {}}
jobs:
  - {name: e, share: 2, duration: {exponential: {mean: 10m}}}
  - {name: l, share: 1, duration: {lognormal: {median: 10m, sigma: 1}}}
  - {name: c, share: 1, duration: {choices: [1m, 2m]}, priority: 9}
"""
    jobs = submissions(read(tmp_path, "a.yaml", text))
    assert abs(len(jobs) / 20_000 - 1) < 0.03
    assert abs(sum(project == "a" for _, _, project, _ in jobs) / len(jobs) - 0.75) < 0.01
    durations: dict[str, list[int]] = {}
    for _, spec, _, duration_ms in jobs:
        durations.setdefault(spec.name, []).append(duration_ms)
    assert abs(len(durations["e"]) / len(jobs) - 0.5) < 0.01
    assert abs(sum(durations["e"]) / len(durations["e"]) / 600_000 - 1) < 0.04
    assert abs(sorted(durations["l"])[len(durations["l"]) // 2] / 600_000 - 1) < 0.06
    assert {*durations["c"]} == {60_000, 120_000}


def test_uniform_arrivals_are_evenly_spaced(tmp_path: Path) -> None:
    text = "{for: 1h, arrivals: {process: uniform, per_hour: 6}, jobs: [{duration: 1m}]}"
    assert [at for at, *_ in submissions(read(tmp_path, "a.yaml", text))] == [600_000 * k for k in range(1, 6)]


def test_failure_injection_is_deterministic_and_matches_the_rate() -> None:
    failures = Failures(0.25, seed=1)
    success = Behaviour(1_000)
    injected = [failures.inject(launch_request("a", number=k), success) for k in range(4_000)]
    assert injected == [failures.inject(launch_request("a", number=k), success) for k in range(4_000)]
    failed = [behavior for behavior in injected if behavior.exit_code]
    assert abs(len(failed) / 4_000 - 0.25) < 0.03
    assert all(0 <= behavior.duration_ms <= 1_000 for behavior in failed)
    assert Workload(Failures(0.0)).failures is None


# ----------------------------------------------------------------------------------------- cluster, policy, examples


def test_node_groups_expand_to_names_and_rack_labels() -> None:
    nodes = read_nodes(str(EXAMPLES / "cluster.yaml"))
    assert [node.name for node in nodes[:5]] == ["cpu-0000", "cpu-0001", "cpu-0002", "cpu-0003", "h100-0000"]
    assert nodes[-1].labels == {"rack": "h100-rack-002"} and nodes[-1].gpu_type == "H100" and nodes[-1].rdma
    assert len(read_nodes("80x8:H100")) == 80
    added = more_nodes("2x8:A100", (*read_nodes("4x8:H100"), *more_nodes("1x8:H100", ())))
    assert [node.name for node in added] == ["added2-node-0000", "added2-node-0001"]
    assert added[0].labels["rack"] == "added2-rack-000"


def test_settings_override_the_policy_preset() -> None:
    assert policy_of(Scheduling(), {}, []) == Scheduling()
    assert policy_of(Scheduling(), {"placement": "fgd"}, ["scheduling.placement=bestfit"]).placement == "bestfit"
    with pytest.raises(Refusal, match="did you mean placement"):
        policy_of(Scheduling(), {}, ["scheduling.placment=fgd"])
    with pytest.raises(Refusal, match=r"expected scheduling\.KEY=VALUE"):
        policy_of(Scheduling(), {}, ["limits.batch_count=1"])


def test_quotas_use_the_same_syntax_as_the_daemon(tmp_path: Path) -> None:
    """A plain amount disables borrowing. Individual fields can enable it and may appear in any order."""
    state = State()
    arguments = ["a:gpus.borrow=any", "a:gpus.nominal=4", "b:gpus=8", "a:gpus.lend=2", "b:cpus=+1"]
    borrows, plain = quotas_of(state, arguments[:-1])
    assert borrows.changes == {"gpus": {"nominal": 4_000, "borrow_max": None, "lend_max": 2_000}}
    assert plain.changes == {"gpus": {"nominal": 8_000, "borrow_max": 0, "lend_max": None}}
    with pytest.raises(Refusal, match="b has no cpus quota to change"):
        quotas_of(state, arguments)
    text = "{for: 1h, arrivals: {per_hour: 6}, tenants: {a: {quota: {gpus.nominal: 4, gpus.borrow: any, gpus.lend: 2}}}"
    workload = read(tmp_path, "a.yaml", text + ", jobs: [{duration: 1m}]}")
    assert [command.changes for command in workload.setup if isinstance(command, SetQuota)] == [borrows.changes]


def test_simulation_uses_the_daemon_limits_except_for_state_size() -> None:
    limits = limits_of(load("[limits]\nstop_grace_ms = 5\nlive_workflows_count = 1\n", "x").limits)
    assert (limits.stop_grace_ms, limits.live_workflows_count) == (5, 1 << 60)
    assert limits_of(Settings().limits).cycle_work_count == Settings().limits.cycle_work_count


@pytest.mark.parametrize("name", sorted(path.name for path in EXAMPLES.iterdir() if path.name != "cluster.yaml"))
def test_each_example_runs_to_completion(name: str) -> None:
    nodes = read_nodes(str(EXAMPLES / "cluster.yaml"))
    scenario = Scenario(nodes=nodes, workload=read_workload(str(EXAMPLES / name)))
    run = start(scenario)
    world, total = run.world, run.recorder.total
    world.run()
    assert total.gang_count == total.started_count > 0
    assert total.succeeded_count + total.failed_count == total.gang_count and not world.state.workflows


# ------------------------------------------------------------------------------------------------------ transcripts

BAD: dict[str, tuple[str, Callable[[str], Any], str]] = {
    "csv_header": ("t.csv", read_workload, "submit,duration_s,gpu,gpu,\n1,2,3,4,\n"),
    "csv_empty": ("t.csv", read_workload, ""),
    "csv_rows": (
        "t.csv",
        read_workload,
        "submit_s,duration_s,gpus,tenant,name,topology,memory,priority,checkpoint,exit_code\n"
        "0,10,16,a,x y,same-rack,4Gi,,,\n"
        "1,,8,a,b,rack,4,1001,perhaps,\n"
        'x,-5,3,b,"c,\nd",any,,,,256\n'
        "2,5\n"
        "inf,1e400,x,,,,,,,y\n",
    ),
    "csv_quote": ("t.csv", read_workload, 'submit_s,duration_s,name\n1,2,"never ends\n3,4,x\n'),
    "csv_split": (
        "t.csv",
        read_workload,
        "submit_s,duration_s,gpus,replicas,gpus_per_replica\n0,1,7,2,\n0,1,8,3,4\n0,1,99999999999,,\n",
    ),
    "jsonl": (
        "t.jsonl",
        read_workload,
        '{"at_s": 1, "tasks": {"a": {"duration": 5}, "b": {"needs": ["c"], "duration_s": -4}}}\n'
        '{"tasks": {"a": {"exit_code": 700, "duration_s": [1, "x"]}}, "nmae": "x"}\n'
        '{"at": 1\n[]\n'
        '{"at_s": true, "tasks": {"a": {"needs": ["b"]}, "b": {"needs": ["a"]}}}\n',
    ),
    "jsonl_empty": ("t.jsonl", read_workload, "\n\n"),
    "synthetic": (
        "t.yaml",
        read_workload,
        "seed: 1\nfor: 24h\narrivals: {process: posson, per_hour: 0}\ntenants:\n  research/llm: {share: -3}\n"
        "jobs:\n  - {duration: {lognormal: {median: 20m, sigma: 1.2}, choices: [1h]}, task: {resources: {gpu: 1}}}\n"
        "  - {duration: 4x, priority: 7000, name: A b, task: {resources: {gpus: 'H100:8', memory: 4}, needs: [x]}}\n"
        "failures: {rate: 2}\n",
    ),
    "synthetic_late": (
        "t.yaml",
        read_workload,
        "for: 24h\narrivals: {per_hour: 1}\njobs:\n"
        "  - {duration: {lognormal: {median: 20m, sigma: 1.2}, choices: [1h]}, task: {resources: {gpu: 1}}}\n"
        "  - {duration: 4x, name: A b, share: 0, task: {resources: {gpus: 'H100:8', memory: 4}, needs: [x]}}\n"
        "  - {duration: {choices: []}, share: 0}\n",
    ),
    "inventory": (
        "n.yaml",
        read_nodes,
        "nodes:\n  - {name: h100, count: 0, gpus: H100:x, gpu_memory: 80, rack: 4}\n  - {cpus: 64}\n"
        "  - {name: h100, memory: 12}\n  - {name: h100}\n",
    ),
    "inventory_too_large": ("n.yaml", read_nodes, "nodes: [{name: a, count: 999999999999, gpus: 8}]\n"),
}


@pytest.mark.parametrize("name", BAD)
def test_errors_are_reported_with_their_locations(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    filename, reader, text = BAD[name]
    monkeypatch.chdir(tmp_path)
    Path(filename).write_text(text)
    with pytest.raises(InvalidInput) as caught:
        reader(filename)
    output = "\n".join([*caught.value.texts, caught.value.message]) + "\n"
    golden = GOLDEN / f"{name}.txt"
    if os.environ.get("FFD_GOLDEN") == "write":
        golden.write_text(output)
    assert output == golden.read_text()


def test_unrecognized_input_format_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(Refusal, match="cannot detect the trace format"):
        read(tmp_path, "trace.txt", "Dear reader,\n")
    with pytest.raises(Refusal, match="must be NODESxGPUS:MODEL or an existing file"):
        read_nodes("80*8")


def test_an_inventory_with_thousands_of_errors_reports_the_first_ones(tmp_path: Path) -> None:
    (tmp_path / "nodes.yaml").write_text("nodes:\n" + "  - {name: a, count: x}\n" * 1_200)
    with pytest.raises(InvalidInput, match="101 errors; nothing was simulated"):
        read_nodes(str(tmp_path / "nodes.yaml"))


def test_added_nodes_keep_their_labels_and_get_their_own_domains(tmp_path: Path) -> None:
    file = tmp_path / "nodes.yaml"
    file.write_text("nodes: [{name: big-gpu, gpus: 8, labels: {pool: train}, domains: {rack: 4}}]")
    (added,) = more_nodes(str(file), read_nodes(str(file)))
    assert added.labels == {"pool": "train", "rack": "added-big-gpu-rack-000"}
