"""Test the converter of the benchmarks' data on small, made-up samples in the sources' formats."""

import gzip
import json
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from bench import data
from bench.convert import kueue, openb, philly, wfinstances
from bench.convert.__main__ import SOURCES, checksum, main
from bench.scheduling import dag
from bench.scheduling.dag_reference import DagTask, makespans
from bench.scheduling.reference import Job

JOBS = """timestamp,duration,num_gpus,gpu_time,cluster
2017-10-01 00:00:20,10.0,8,80.0,blue
2017-09-30 23:59:59,50.0,1,50.0,blue
2017-10-01 00:00:00,100.0,400,40000.0,red
2017-10-01 00:00:10,100.0,400,40000.0,red
2017-11-01 00:00:00,50.0,1,50.0,blue
"""
RESULTS = """workload,sc_policy,tune,seed,total_gpus,0,130
openb_pod_list_default,06-FGD,1.3,7,4,0.5,91.25
openb_pod_list_other,06-FGD,1.3,7,4,0.5,80.0
"""
GENERATOR = """topology:
  levels: [{name: block, count: 1}, {name: rack, count: 2}, {name: node, count: 3, capacity: {cpu: "16"}}]
cohorts:
- count: 2
  queuesSets:
  - count: 3
    nominalQuota: "4"
    borrowingLimit: 6
    workloadsSets:
    - count: 5
      creationIntervalMs: 10
      workloads: [{className: plain, runtimeMs: 30, priority: 1, request: 2}]
    - count: 2
      creationIntervalMs: 20
      workloads: [{className: gang, runtimeMs: 40, priority: 2, request: 250m, podCount: 4, tasConstraint: required}]
"""
RANGES = {
    "baseline": "# Average value 7.5\nother: 9\ncmd:\n  # Average value 1000.4 (+/- 1%)\n  maxWallMs: 1_200\n",
    "large-scale": "cmd:\n  # mean=2000ms, stdev=5ms\n  maxWallMs: 2_400\n",
    "tas": "cmd:\n  maxWallMs: 3_600  # 3000 / 30 / 1%\n",
}
EXECUTION = """{"schemaVersion": "1.5", "workflow": {
  "specification": {"tasks": [{"id": "last", "parents": ["first"]}, {"id": "first", "parents": []}]},
  "execution": {"tasks": [{"id": "first", "runtimeInSeconds": 1.2504}, {"id": "last", "runtimeInSeconds": 2}]}}}
"""
OPENB = "kubernetes-scheduler-simulator"
JOBS_PATH = f"artifacts/{philly.TRACE}"
EXECUTION_PATH = "WfInstances/system/family/a.json"


def write_samples(clones: Path) -> None:
    files = {
        JOBS_PATH: JOBS,
        EXECUTION_PATH: EXECUTION,
        f"{OPENB}/{openb.RESULTS}": RESULTS,
        f"{OPENB}/{openb.LISTS}/openb_node_list_gpu_node.csv": "sn,cpu_milli,memory_mib,gpu,model\nn1,8000,1024,4,T4\n",
    }
    pods = "name,cpu_milli,memory_mib,num_gpu,gpu_milli\np1,1000,64,1,500\n"
    for trace in data.OPENB_TRACES:
        files[f"{OPENB}/{openb.LISTS}/openb_pod_list_{trace}.csv"] = pods
    for name, ranges in RANGES.items():
        files[f"kueue/{kueue.CONFIGS}/{name}/generator.yaml"] = GENERATOR
        files[f"kueue/{kueue.CONFIGS}/{name}/rangespec.yaml"] = ranges
    for name, text in files.items():
        (clones / name).parent.mkdir(parents=True, exist_ok=True)
        (clones / name).write_text(text)


@pytest.fixture
def clones(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(data, "DATA", tmp_path / "traces")
    write_samples(tmp_path / "clones")
    return tmp_path / "clones"


def test_the_skip_message_names_the_command_that_ends_it(clones: Path) -> None:
    datasets = [source.dataset for source in SOURCES.values()]
    assert all("-m bench.convert" in dataset.explain_missing() for dataset in datasets)
    assert main([str(clones)]) == 0
    assert not any(dataset.explain_missing() for dataset in datasets)
    published = gzip.decompress((data.DATA / "gpu/openb_published.csv.gz").read_bytes())
    assert published == b"trace,policy,seed,load_pct,alloc_pct\ndefault,FGD,7,0,0.5\ndefault,FGD,7,130,91.25\n"


def test_the_day_benchmark_reads_the_converted_data(clones: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    main([str(clones)])
    monkeypatch.setenv("FFD_BENCH_DATA", str(data.DATA))
    program = "from bench import day; day.WORKFLOWS_COUNT = 30; day.main('10', '1')"
    root = Path(data.__file__).parents[1]
    output = subprocess.check_output([sys.executable, "-c", program], cwd=root, text=True, timeout=60)
    assert "day default: makespan" in output


def test_other_data_than_the_documented_is_reported(clones: Path, capsys, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = checksum(kueue.convert(clones / "kueue"))
    monkeypatch.setitem(SOURCES, "kueue", SOURCES["kueue"]._replace(checksum=expected))
    main([str(clones)])
    output = capsys.readouterr().out
    assert (output.count("it matches"), output.count("it DIFFERS")) == (1, 3)


def test_a_missing_clone_gets_its_commands_and_does_not_stop_the_others(clones: Path, capsys) -> None:
    (clones / "artifacts").rename(clones / "elsewhere")
    assert main([str(clones)]) == 1
    error = capsys.readouterr().err
    assert data.PHILLY.source in error and f"checkout {data.PHILLY.revision}" in error
    assert not data.KUEUE.explain_missing()


def test_philly_is_cut_to_october_and_simulated(clones: Path) -> None:
    table, reference = philly.convert(clones / "artifacts").values()
    assert table == "submit_s,duration_s,gpus,vc\n0,100,400,red\n10,100,400,red\n20,10,8,blue\n"
    results = json.loads(reference)
    assert results["pooled"]["backfill"] == {"queue_mean_s": 30, "by_gpus": {"9+": {"queue_mean_s": 45}}}
    assert results["private"]["blue"] == {
        "nodes": 1,
        "jobs": 1,
        "fifo": {"queue_mean_s": 0},
        "backfill": {"queue_mean_s": 0},
        "pooled_queue_mean_s": {"fifo": 80, "backfill": 0, "sjf": 0},
    }


def test_partitions_follow_gpu_time_and_hold_the_largest_job() -> None:
    jobs = [Job(0, 67, 1, "a"), Job(0, 29, 1, "b"), Job(0, 4, 1, "c")]
    assert philly.partitions(jobs, 10) == {"a": 6, "b": 3, "c": 1}


def test_kueue_scenarios_keep_their_sizes_and_means(clones: Path) -> None:
    (text,) = kueue.convert(clones / "kueue").values()
    scenarios = json.loads(text)["scenarios"]
    assert [scenario["published"]["wall_ms_mean"] for scenario in scenarios] == [1_000, 2_000, 3_000]
    last = scenarios[-1]
    assert (last["workloads"], last["nominal_quota"], last["borrowing_limit"]) == (42, 4, 6)
    assert last["topology"] == {"blocks": 1, "racks_per_block": 2, "nodes_per_rack": 3, "cpu_per_node": 16}
    plain, gang = last["per_queue"]
    assert (plain["request"], gang["pods"], gang["request_per_pod"]) == (2, 4, 0.25)


def test_large_executions_are_left_out_before_every_second_is_taken(clones: Path) -> None:
    family = (clones / EXECUTION_PATH).parent
    (family / "b.json").write_text(EXECUTION.ljust(wfinstances.MAX_FILE_BYTES))
    for name in ("c.json", "d.json", "../other.json"):
        (family / name).write_text(EXECUTION)
    lines, reference = wfinstances.convert(clones / "WfInstances").values()
    executions = [json.loads(line) for line in lines.splitlines()]
    assert [execution["id"] for execution in executions] == ["a", "d", "other"]
    assert executions[0]["tasks"] == [{"runtime_s": 2, "parents": [1]}, {"runtime_s": 1.25, "parents": []}]
    assert json.loads(reference)["a"]["p8"] == {"lb": 3.25, "hlf": 3.25, "fifo": 3.25}
    assert dag.makespan(executions[0], 8) == (3.25, 0)


@pytest.mark.parametrize(
    ("path", "old", "new", "message"),
    [
        (JOBS_PATH, ",", ";", "lacks the comma-separated columns"),
        (JOBS_PATH, ",80.0,blue", "", "line 2 does not have one value"),
        (JOBS_PATH, ",400,", ",4000,", "more than 80 nodes"),
        (JOBS_PATH, ",10.0,", ",-10.0,", "positive duration"),
        (f"{OPENB}/{openb.LISTS}/openb_pod_list_default.csv", "1000", "", "cpu_milli must be a whole number"),
        (f"{OPENB}/{openb.RESULTS}", ",0,", ",none,", "'none'"),
        (EXECUTION_PATH, "[]", '["last"]', "form a cycle"),
        (EXECUTION_PATH, '["first"]', '["gone"]', "'gone' is missing"),
        (f"kueue/{kueue.CONFIGS}/tas/rangespec.yaml", "# 3000", "#", "mean run time"),
        (f"kueue/{kueue.CONFIGS}/tas/generator.yaml", "cohorts:", "cohorts:\n- {}", "exactly one entry"),
    ],
)
def test_a_bad_source_is_named_and_keeps_the_earlier_files(
    clones: Path, capsys, path: str, old: str, new: str, message: str
) -> None:
    main([str(clones)])
    before = {file: file.read_bytes() for file in data.DATA.glob("*/*")}
    (clones / path).write_text((clones / path).read_text().replace(old, new))
    assert main([str(clones)]) == 1
    error = capsys.readouterr().err
    assert path in error and message in error
    assert {file: file.read_bytes() for file in data.DATA.glob("*/*")} == before


def test_longest_path_first_beats_fifo_on_a_late_chain() -> None:
    tasks = [DagTask(1_000, ())] * 3 + [DagTask(3_000, (2,))]
    assert makespans(tasks, 2) == {"lb": 4, "hlf": 4, "fifo": 5}


def test_list_schedules_stay_within_twice_the_lower_bound() -> None:
    rng = Random(1)
    for _ in range(30):
        tasks = [DagTask(rng.randrange(5) * 1_000, tuple(rng.sample(range(k), k // 8))) for k in range(20)]
        result = makespans(tasks, 3)
        assert all(result["lb"] <= makespan_s <= 2 * result["lb"] for makespan_s in result.values())
        for slot_count in (1, len(tasks)):  # Here every order is optimal.
            assert len(set(makespans(tasks, slot_count).values())) == 1
