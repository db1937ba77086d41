"""Test the parsing of traces that were written by hand or exported by spreadsheets and other schedulers."""

import gzip
import io
import re
import sys
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ffd.cli.capacity.simulate import FORMATS as OFFERED
from ffd.core.spec import Spec
from ffd.errors import Refusal
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.diagnostics import InvalidInput
from ffd.simulate.inventory import read_nodes
from ffd.simulate.result import result_of
from ffd.simulate.scenario import FORMATS, Scenario, read_workload, start
from ffd.simulate.trace import TRACE_FORMATS
from ffd.simulate.workload import Workload

EXAMPLES = Path(__file__).parents[2] / "config" / "examples" / "simulate"
NODES = read_nodes("2x8:H100")
PLAIN = "submit_s,duration_s,gpus,project,name\n0,7200.5,16,llm,prétrain\n600,60,1,vision,notebook\n"
EXPECTED_JOBS = [(0, 7_200_500, 2, 8, "llm", "prétrain"), (600_000, 60_000, 1, 1, "vision", "notebook")]


def read(directory: Path, data: str | bytes, name: str = "trace.csv", **options: Any) -> Workload:
    (directory / name).write_bytes(data.encode() if isinstance(data, str) else data)
    return read_workload(str(directory / name), nodes=NODES, **options)


def jobs(workload: Workload) -> list[tuple[Any, ...]]:
    """Return each job's submit time, duration, replica count, GPUs per replica, project and name."""
    actual = []
    for at_ms, submit, tag in workload.feed(begin_ms=workload.begin_ms()):
        task = submit.spec.tasks[0]  # type: ignore[union-attr]
        gpus = task.resources.gpu_count * task.resources.gpu_millis / 1_000
        duration_ms = tag.duration_ms if isinstance(tag, Behaviour) else tag
        actual.append((at_ms, duration_ms, task.gang.replicas, gpus, submit.project, submit.spec.name))  # type: ignore[union-attr]
    return actual


def specs(workload: Workload) -> list[Spec]:
    return [submit.spec for _, submit, _ in workload.feed()]  # type: ignore[union-attr]


# -------------------------------------------------------------------------------------------------------- CSV variants

CSV_VARIANTS: dict[str, str | bytes] = {
    "semicolons and decimal commas": PLAIN.replace(",", ";").replace("7200.5", "7200,5"),
    "tabs": PLAIN.replace(",", "\t"),
    "Excel separator line": "sep=;\r\n" + PLAIN.replace(",", ";").replace("\n", "\r\n"),
    "a byte-order mark": b"\xef\xbb\xbf" + PLAIN.encode(),
    "a title above the header": "Jobs of March,,,,\n,,,,\n" + PLAIN,
    "comments above the header": "# exported 2026-03-02\n" + PLAIN,
    "uppercase and spaces in the header": PLAIN.replace("submit_s,duration_s", "Submit S, DURATION_S "),
    "empty rows": PLAIN + ",,,,\n   \n,,,,\n",
    "a column without a name": PLAIN.replace("\n", ",\n"),
    "the index of a data frame": re.sub("^", "7,", PLAIN, flags=re.M).replace("7,", ",", 1).removesuffix("7,"),
    "integers with a decimal point": PLAIN.replace("600,60,1,", "600.0,60.0,1.0,").replace(",16,", ",16.0,"),
    "an unknown column": PLAIN.replace("name\n", "name,Remarks\n")
    .replace("in\n", "in,ok\n").replace("ook\n", "ook,\n"),
    "Unix timestamps": PLAIN.replace("\n0,", "\n1772438400,").replace("\n600,", "\n1772439000,"),
    "dates": PLAIN.replace("\n0,", "\n2026-03-02 08:00:00,").replace("\n600,", "\n2026-03-02 08:10:00,"),
    "a nonzero start time": PLAIN.replace("\n0,", "\n864000,").replace("\n600,", "\n864600,"),
    "decomposed Unicode": PLAIN.replace("é", "e\N{COMBINING ACUTE ACCENT}"),
    "gzip": gzip.compress(PLAIN.encode()),
}  # fmt: skip


@pytest.mark.parametrize("variant", CSV_VARIANTS)
@pytest.mark.parametrize("name", ["trace.csv", "TRACE.CSV", "trace.txt"])
def test_all_csv_variants_produce_the_same_jobs(tmp_path: Path, variant: str, name: str) -> None:
    assert jobs(read(tmp_path, CSV_VARIANTS[variant], name)) == EXPECTED_JOBS


def test_format_is_detected_on_stdin(monkeypatch: pytest.MonkeyPatch) -> None:
    for data in (PLAIN.encode(), gzip.compress(PLAIN.encode())):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(io.BytesIO(data))))  # type: ignore[arg-type]
        assert jobs(read_workload("-", nodes=NODES)) == EXPECTED_JOBS


def test_ignored_columns_are_listed_in_a_note(tmp_path: Path) -> None:
    notes = read(tmp_path, "submit_s,duration_s,Remarks\n0,1,x\n").notes
    assert notes == ["ignored unknown columns in the trace: Remarks"]


@pytest.mark.parametrize("name", ["trace.csv", "trace.txt", "trace"])
def test_utf16_is_refused_with_advice(tmp_path: Path, name: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, PLAIN.replace(",", "\t").encode("utf-16"), name)
    assert [error.hint for error in caught.value.faults] == ["save the file as UTF-8 (in Excel: CSV UTF-8)"]


def test_encoding_error_reports_its_location(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, PLAIN.encode("cp1252"))
    (error,) = caught.value.faults
    assert (error.line, error.column, error.hint) == (2, 19, "save the file as UTF-8 (in Excel: CSV UTF-8)")


def test_ambiguous_thousands_separator_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, "submit_s;duration_s\n0;7.200\n")
    (error,) = caught.value.faults
    assert (error.line, error.column, error.message) == (2, 3, "the number is ambiguous: it could mean 7,200 or 7.2")
    assert jobs(read(tmp_path, "submit_s;duration_s\n0;7200.125\n"))[0][1] == 7_200_125


def test_outlying_timestamp_reports_its_row(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, "submit_s,duration_s\n1772438400,1\n600,1\n")
    assert [(error.line, error.message) for error in caught.value.faults] == [
        (3, "600 is more than ten years away from the first row's submission time")
    ]


@pytest.mark.parametrize(
    ("cells", "expected"),
    [("0.25,,", (1, 0.25)), ("0.5,2,", (2, 0.25)), (",3,0.5", (3, 0.5)), ("1,,0.5", (2, 0.5)), ("1.0,,", (1, 1))],
)
def test_job_can_request_fractional_gpus(tmp_path: Path, cells: str, expected: tuple[int, float]) -> None:
    ((_, _, *actual, _, _),) = jobs(
        read(tmp_path, f"submit_s,duration_s,gpus,replicas,gpus_per_replica\n0,1,{cells}\n")
    )
    assert tuple(actual) == expected


def test_renaming_jobs_does_not_change_the_results(tmp_path: Path) -> None:
    """Jobs share duration estimates only if their names are equal, even for long or non-ASCII names."""
    kinds = [("pretrain", 36_000, 8), ("evaluation", 600, 1), ("training", 3_600, 4)]
    rows = [(60 * k, *kinds[k % 3]) for k in range(60)]
    actual = []
    for names in (
        {},
        {"pretrain": "预训练", "evaluation": "评估", "training": "训练"},
        {name: "x" * 80 + name for name, _, _ in kinds},
    ):
        text = "".join(f"{at},{duration},{gpus},{names.get(name, name)}\n" for at, name, duration, gpus in rows)
        run = start(Scenario(nodes=NODES, workload=read(tmp_path, "submit_s,duration_s,gpus,name\n" + text)))
        run.world.run()
        result = result_of(run.recorder)
        actual.append(replace(result.total, workflows=0))
        assert result.gantt[0].name.startswith(names.get("pretrain", "pretrain"))
    assert actual[0] == actual[1] == actual[2]


# ---------------------------------------------------------------------------------------------------- other schedulers


def test_slurm_trace_includes_only_gpu_jobs_that_ran(tmp_path: Path) -> None:
    text = (EXAMPLES / "slurm.txt").read_text()
    workload = read(tmp_path, text, "jobs.log")
    assert jobs(workload) == [
        (0, 7_200_000, 2, 8, "llm", "pretrain"),
        (600_000, 1_800_000, 1, 1, "vision", "sweep lr"),
        (600_000, 86_427_000, 1, 1, "vision", "sweep lr"),
        (1_200_000, 1_800_000, 1, 1, "vision", "notebook"),
    ]
    assert workload.notes == [
        "skipped rows in the trace: job steps (1), jobs that never started (1), jobs without GPUs (1)"
    ]
    assert [spec.tasks[0].resources.gpu_types for spec in specs(workload)] == [("H100",)] * 4
    limits = [spec.tasks[0].timeouts.run_ms for spec in specs(workload)]
    assert limits == [4 * 3_600_000, 86_400_000, 1_441 * 60_000, 0]  # the third job exceeded its one-day limit by 27 s
    codes = [tag.exit_code if isinstance(tag, Behaviour) else 0 for _, _, tag in workload.feed()]
    assert codes == [0, 1, 1, 0]


def test_slurm_without_quotes_and_with_its_separator_in_a_name(tmp_path: Path) -> None:
    header = "JobID|JobName|Submit|ElapsedRaw|ReqTRES|ExitCode|\n"  # --parsable ends each line with a separator
    rows = '1|a|b "c|2026-03-02T08:00:00|60|gres/gpu:a100=2,gres/gpu:h100=6|0:9|\n'
    workload = read(tmp_path, header + rows)
    assert jobs(workload) == [(0, 60_000, 1, 8, "default", 'a|b "c')]
    ((_, _, tag),) = workload.feed()
    assert tag == Behaviour(60_000, 137)
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, "JobID|JobName|State\n1|a|COMPLETED\n")
    assert (
        caught.value.faults[0].message
        == "missing required columns: submit, elapsed or elapsedraw or end, alloctres or reqtres"
    )
    assert "--format=JobID,JobName,Account,Submit" in caught.value.faults[0].hint
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, "JobID           JobName  Partition\n------------ ---------- ----------\n", "jobs.txt")
    assert "--parsable2" in caught.value.faults[0].hint


def test_slurm_trace_saved_by_a_spreadsheet(tmp_path: Path) -> None:
    """Quoting makes no difference. Dates converted to days since 1900 must not be read as seconds."""
    text = (EXAMPLES / "slurm.txt").read_text()
    quoted = re.sub(r"[^|\n]+", lambda cell: f'"{cell[0]}"', text)
    assert jobs(read(tmp_path, quoted)) == jobs(read(tmp_path, text))
    with pytest.raises(InvalidInput) as caught:
        read(tmp_path, text.replace("2026-03-02T08:10:00", "46083.3402777778"))
    assert caught.value.faults[0].message == "expected a date, got `46083.3402777778`"
    with pytest.raises(InvalidInput, match="1 error"):
        read(tmp_path, "submit_s,duration_s\n")


def test_the_standard_workload_format(tmp_path: Path) -> None:
    data = (EXAMPLES / "archive.swf").read_bytes()
    for name, written in {"a.swf": data, "a.swf.gz": gzip.compress(data), "a": data.split(b"16\n", 1)[1]}.items():
        workload = read(tmp_path, written, name)
        assert jobs(workload) == [
            (0, 7_200_000, 2, 8, "group-3", "user-7 application-5"),
            (600_000, 3_605_000, 1, 8, "group-3", "user-8 application-6"),
            (1_200_000, 600_000, 1, 1, "group-4", "user-9"),
        ]
        assert [spec.tasks[0].timeouts.run_ms for spec in specs(workload)] == [14_400_000, 61 * 60_000, 0]
    cpus = read_workload(str(tmp_path / "a.swf"), nodes=read_nodes("2x0"))
    assert [spec.tasks[0].resources.cpu_millis for spec in specs(cpus)] == [16_000, 8_000, 1_000]


def test_the_alibaba_trace(tmp_path: Path) -> None:
    workload = read(tmp_path, (EXAMPLES / "alibaba.csv").read_bytes())
    assert [(at, duration, gpus) for at, duration, _, gpus, _, _ in jobs(workload)] == [
        (0, 1_332_357_000, 8), (241_678_000, 294_651_000, 0.22), (529_561_000, 1_512_000, 1),
    ]  # fmt: skip
    assert workload.notes[-1] == "ignored requests for GPU models that the cluster does not have: V100M16, V100M32"


def test_explicit_format_overrides_detection(tmp_path: Path) -> None:
    assert set(OFFERED) == {*FORMATS, *TRACE_FORMATS}
    with pytest.raises(Refusal, match="3 errors"):
        read(tmp_path, PLAIN, form="swf")
