"""Tests for buffering, storing, joining, downsampling and shipping metric series."""

import math
import random
from pathlib import Path
from typing import Any

import msgspec
import pytest
import structlog

from ffd.core.model import AttemptId
from ffd.daemon.execution.ephemeral import Ephemeral
from ffd.daemon.series import cold
from ffd.daemon.series.curves import AttemptCurves, Curve, StoredBatch, downsample, join
from ffd.daemon.series.files import SeriesFiles, assemble
from ffd.errors import PluginError
from ffd.host.config.limits import Limits
from ffd.plugins.blobs.memory import MemoryBlobStore
from ffd.plugins.logs.cold_blobs import BlobColdLogs
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.logs.tiered import TieredLogs
from ffd.sdk.reporting.points import PointBuffer

pytestmark = pytest.mark.anyio
ATTEMPT = AttemptId(7, "train", 0, 1)


def batch(number: int, steps: Any, value: Any = None, writer: str = "w", **fields: Any) -> StoredBatch:
    """Build a batch whose loss is `value`, or else equal to the step."""
    steps = list(steps)
    values = {"loss": [step if value is None else value for step in steps]}
    at_ms = 1_000 + number
    return StoredBatch(
        writer=writer, number=number, at_ms=at_ms, steps=steps, offsets_ms=[0] * len(steps), values=values, **fields
    )


def curves(*batches: StoredBatch) -> dict[str, Curve]:
    return AttemptCurves(batches, 256).by_name


def drain(buffer: PointBuffer) -> list[StoredBatch]:
    batches = []
    while text := buffer.oldest():
        assert len(text) < 500_000
        batches.append(msgspec.json.decode(text, type=StoredBatch))
        buffer.remove(text)
    return batches


def files(directory: Path, **limits: int) -> SeriesFiles:
    return SeriesFiles(FileLogs(directory), Limits(**limits), structlog.testing.CapturingLogger())


@pytest.mark.parametrize("seed", range(5))
def test_every_point_arrives_once_although_batches_are_repeated(seed: int) -> None:
    rng, buffer, sent = random.Random(seed), PointBuffer(), []
    expected: dict[str, list[tuple[int, str]]] = {}
    for _ in range(400):
        step, names = rng.randrange(50), rng.sample([f"m{index}" for index in range(90)], rng.randrange(4))
        metrics: Any = {name: rng.choice([rng.random(), "nan", "inf", "-inf"]) for name in names}
        buffer.add(step, metrics, 1)
        for name, value in metrics.items():
            expected.setdefault(name, []).append((step, str(value)))
        if rng.random() < 0.01:
            sent += [each for each in drain(buffer) for _ in range(rng.randint(1, 3))] + sent[-2:]
    found = curves(*sent, *drain(buffer))
    assert {name: list(zip(each.steps, map(str, each.values), strict=True)) for name, each in found.items()} == expected
    assert not any(each.gaps for each in found.values())


def test_a_full_buffer_drops_its_oldest_batches_and_leaves_a_gap() -> None:
    buffer = PointBuffer(limit_bytes=100_000)
    buffer.add(0, {"loss": 0.5}, 1)
    first = drain(buffer)
    for step in range(1, 20_000):
        buffer.add(step, {"loss": 0.5}, 1)
    loss = curves(*first, *drain(buffer))["loss"]
    assert loss.gaps == [1] and loss.steps[1] > 5_000 and loss.steps[-1] == 19_999


def test_only_the_lowest_rank_and_process_count() -> None:
    others = [batch(0, [1], 3.0, "a", rank=3), batch(0, [1], 2.0, "b", rank=1, process=1)]
    assert list(curves(*others, batch(0, [1], 1.0, "c", rank=1), *others)["loss"].values) == [1.0]


def test_a_resumed_attempt_or_a_restart_replaces_the_points_from_its_first_step_on() -> None:
    first, second = curves(batch(0, range(1, 6), 1.0)), curves(batch(0, range(4, 7), 2.0))
    restarted = curves(batch(0, range(1, 6), 1.0), batch(0, range(4, 7), 2.0, "new", restart=1))
    for loss in (join([first, {}, second])["loss"], restarted["loss"]):
        assert (list(loss.steps), list(loss.values)) == ([1, 2, 3, 4, 5, 6], [1, 1, 1, 2, 2, 2])
    assert len(first["loss"]) == 5


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_metric_with_low_steps_does_not_erase_the_others_after_a_resume(is_compacted: bool) -> None:
    def size(value: float, **fields: Any) -> StoredBatch:
        return StoredBatch(at_ms=1, steps=[0], offsets_ms=[0], values={"size": [value]}, **fields)

    before = [size(1.0), batch(0, range(1, 6), 1.0)]
    start, resumed = size(2.0, restart=1), batch(0, range(4, 7), 2.0, "new", restart=1)
    early = AttemptCurves([*before, start], 256).compacted(100) if is_compacted else [*before, start]
    for found in (curves(*early, resumed), join([curves(*before), curves(start), curves(start, resumed)])):
        assert (list(found["loss"].values), list(found["size"].values)) == ([1, 1, 1, 2, 2, 2], [2])


@pytest.mark.parametrize("variable", ["LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_RANK", "MPI_LOCALRANKID"])
def test_the_processes_of_a_launcher_make_one_curve(variable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []
    for local_rank in (1, 0, 2):
        monkeypatch.setenv(variable, str(local_rank))
        buffer = PointBuffer()
        buffer.add(1, {"loss": local_rank}, 1)
        sent += drain(buffer)
    assert list(curves(*sent)["loss"].values) == [0]


@pytest.mark.parametrize(
    ("steps", "resumed_at", "gaps"),
    [
        ([1, 2, 3], 4, []),
        ([1, 2, 3], 5, [3]),
        ([10, 20, 30], 45, []),
        ([10, 20, 30], 50, [3]),
        ([1, 2, 4], 8, []),
        ([7, 7, 7], 9, []),
    ],
)
def test_steps_that_a_killed_process_did_not_send_are_a_gap(steps: list[int], resumed_at: int, gaps: list[int]) -> None:
    before, after = batch(0, steps), batch(0, [resumed_at], writer="new", restart=1)
    assert join([curves(before), curves(after)])["loss"].gaps == curves(before, after)["loss"].gaps == gaps


def test_steps_that_go_back_within_an_attempt_are_all_kept() -> None:
    loss = curves(batch(0, [1, 2, 1, 2, 2]), batch(0, [1], writer="next program"))["loss"]
    assert list(loss.steps) == [1, 2, 1, 2, 2, 1]


def test_one_spike_and_one_nan_among_a_million_points_stay_visible() -> None:
    curve = Curve()
    curve.steps.extend(range(1_000_000))
    curve.times_ms = curve.steps
    curve.values.append(1.0)
    curve.values *= 1_000_000
    curve.values[123_456], curve.values[123_457] = 50.0, math.nan
    kept = downsample(curve, 500)
    points = dict(zip(kept.steps, kept.values, strict=True))
    assert len(kept) <= 500 and len(kept) + kept.skipped_count == 1_000_000
    assert points[123_456] == 50.0 and math.isnan(points[123_457]) and {0, 999_999} <= points.keys()


@pytest.mark.parametrize("seed", range(30))
def test_downsampling_keeps_the_ends_the_extremes_and_each_kind_of_non_finite_value(seed: int) -> None:
    rng, limit = random.Random(seed), 8 + 3 * seed
    steps = [rng.choice([index, index, index**3, 5, (1 << 63) - 1][: 1 + seed % 5]) for index in range(300)]
    values = [rng.choice([rng.uniform(-1, 1) * 1e308] * 20 + ["nan", "inf", "-inf"][: seed % 4]) for _ in steps]
    curve = curves(StoredBatch(at_ms=0, steps=steps, offsets_ms=list(range(300)), values={"m": values}))["m"]
    kept, finite = downsample(curve, limit), [value for value in values if not isinstance(value, str)]
    assert len(kept) <= limit and (kept.times_ms[0], kept.times_ms[-1]) == (0, 299)
    special = {value for value in values if isinstance(value, str)}
    assert {str(min(finite)), str(max(finite)), *special} <= set(map(str, kept.values))


async def test_a_torn_write_loses_only_its_own_batch(tmp_path: Path) -> None:
    store = files(tmp_path)
    for number in range(2):
        await store.append(ATTEMPT, batch(number, [number]))
    path = tmp_path / "runs/7/train.0.1.metrics"
    path.write_bytes(path.read_bytes()[:-9] + b"\xff")
    await files(tmp_path).append(ATTEMPT, batch(2, [2]))
    loss = (await store.read(ATTEMPT)).by_name["loss"]
    assert (list(loss.steps), loss.gaps) == ([0, 2], [1])
    path.write_bytes(b'{"format":2}')
    with pytest.raises(PluginError, match="newer ffd"):
        await store.read(ATTEMPT)


async def test_a_failing_disk_does_not_fail_the_report_and_is_logged_once(tmp_path: Path) -> None:
    (tmp_path / "runs").write_text("not a directory")
    log = structlog.testing.CapturingLogger()
    store = SeriesFiles(FileLogs(tmp_path), Limits(), log)
    for number in range(3):
        await store.append(ATTEMPT, batch(number, [number]))
    assert [call.args[0] for call in log.calls] == ["cannot store metric points"]


async def test_a_file_stays_within_its_limit_and_keeps_the_whole_curve(tmp_path: Path) -> None:
    store = files(tmp_path, series_bytes=20_000)
    for number in range(100):
        one = batch(number, range(100 * number, 100 * number + 100), 1.0)
        if number == 3:
            one.values["loss"][:2] = [99.0, "nan"]
        for _ in range(0 if number == 50 else 2):
            await store.append(ATTEMPT, one)
        assert (tmp_path / "runs/7/train.0.1.metrics").stat().st_size <= 20_000
    loss = (await store.read(ATTEMPT)).by_name["loss"]
    assert len(loss) + loss.skipped_count == 9_900 and (loss.steps[0], loss.steps[-1]) == (0, 9_999)
    assert {"99.0", "nan"} <= set(map(str, loss.values))
    assert [loss.steps[index - 1] < 5_000 < loss.steps[index] for index in loss.gaps] == [True]


async def test_head_nodes_without_a_shared_directory_complete_each_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cold, "SEGMENT_BYTES", 1_000)
    blobs = MemoryBlobStore()

    async def database_id() -> str:
        return "db"

    tiers = [TieredLogs(FileLogs(tmp_path / name, is_apart=True), BlobColdLogs(blobs), database_id) for name in "abc"]
    old, new, third = (cold.ShippedSeries(each, Limits(series_bytes=8_000), None) for each in tiers)
    for number in range(10):
        await old.append(ATTEMPT, batch(number, range(10 * number, 10 * number + 10)))
        if number < 8:
            await old.ship(ATTEMPT)
    for number in range(9, 20):  # the old leader did not acknowledge batch 9
        await new.append(ATTEMPT, batch(number, range(10 * number, 10 * number + 10)))
    loss = (await new.read(ATTEMPT)).by_name["loss"]
    assert (list(loss.steps), loss.gaps) == ([*range(80), *range(90, 200)], [80])
    await old.ship(ATTEMPT)  # as a standby
    assert await new.ship(ATTEMPT, delete=True) and not new.local_attempts(7)
    loss = (await third.read(ATTEMPT)).by_name["loss"]
    assert (list(loss.steps), loss.gaps) == (list(range(200)), [])

    other = AttemptId(7, "train", 0, 2)
    for number in range(80):  # a compacted file replaces the shipped one
        await new.append(other, batch(number, range(10 * number, 10 * number + 10)))
        await new.ship(other)
    loss = (await third.read(other)).by_name["loss"]
    assert loss.skipped_count and len(loss) + loss.skipped_count == 800
    assert len(await tiers[2].cold.ranks("db", AttemptId(7, "train-metrics", 0, 2))) == 1
    await tiers[2].remove_cold([7])
    assert await third.version(ATTEMPT) is None


@pytest.mark.ci_cases(10)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
async def test_compaction_after_failovers_neither_loses_nor_repeats_points_nor_adds_gaps(
    tmp_path: Path, seed: int
) -> None:
    rng, heads = random.Random(seed), [files(tmp_path / name, series_bytes=40_000) for name in "ab"]
    failovers, lost = rng.sample(range(3, 250, 3), 3), rng.sample(range(1, 249, 3), seed % 2)
    leader = heads[0]
    for number in range(250):
        steps = range(20 * number, 20 * number + 20)
        both = [batch(number, steps), batch(number, steps, writer="last", rank=7)]
        both[1].values = {"accuracy": both[1].values["loss"]}
        receivers = [leader] * rng.randrange(2)  # the old leader may have stored a batch without acknowledging it
        leader = heads[leader is heads[0]] if number in failovers else leader
        for head in () if number in lost else (*receivers, leader):
            for one in both:
                await head.append(ATTEMPT, one)
    parts = [path.read_bytes() for path in tmp_path.rglob("*.metrics")]
    assert max(map(len, parts)) <= 40_000
    found = assemble(parts, 256).by_name
    assert len(found) == 2
    for curve in found.values():
        assert curve.skipped_count and len(curve) + curve.skipped_count == 20 * (250 - len(lost))
        assert list(curve.steps) == sorted(set(curve.steps))
        assert [curve.steps[index] for index in curve.gaps] == [20 * number + 20 for number in lost]


async def test_a_file_with_very_many_gaps_stays_within_its_size_and_keeps_them_marked(tmp_path: Path) -> None:
    store = files(tmp_path, series_bytes=8_000)
    for number in range(0, 300, 2):
        await store.append(ATTEMPT, batch(number, range(10 * number, 10 * number + 10)))
        assert (tmp_path / "runs/7/train.0.1.metrics").stat().st_size <= 8_000
    loss = (await store.read(ATTEMPT)).by_name["loss"]
    assert len(loss) + loss.skipped_count == 1_500
    assert loss.gaps == [
        index for index in range(1, len(loss)) if loss.steps[index - 1] // 10 < loss.steps[index] // 10
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(15))
async def test_each_metric_comes_from_the_lowest_rank_that_reports_it(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    store = SeriesFiles(FileLogs(tmp_path), Limits(), structlog.get_logger())
    reported: dict[str, dict[int, list[int]]] = {}
    numbers = [0] * 4
    for step in range(30):
        rank = rng.randrange(4)
        names = rng.sample(["memory", "loss", "accuracy", "norm"][: rank + 1], rng.randint(1, rank + 1))
        values = {name: [float(rank)] for name in names}
        fields = {"writer": f"w{rank}", "number": numbers[rank], "rank": rank, "at_ms": step + 1}
        for _ in range(rng.randint(1, 2)):  # a batch can arrive twice
            await store.append(ATTEMPT, StoredBatch(steps=[step], offsets_ms=[0], values=values, **fields))
        numbers[rank] += 1
        for name in names:
            reported.setdefault(name, {}).setdefault(rank, []).append(step)
    expected = {name: (ranks[min(ranks)], {min(ranks)}, []) for name, ranks in reported.items()}
    read = await store.read(ATTEMPT)
    for found in (read.by_name, curves(*read.compacted(1_000))):
        assert {name: (list(curve.steps), set(curve.values), curve.gaps) for name, curve in found.items()} == expected


def test_metrics_of_higher_ranks_do_not_crowd_out_those_of_rank_0() -> None:
    own = [StoredBatch(at_ms=1, steps=[1], offsets_ms=[0], values={f"memory{n}": [1.0]}, rank=n) for n in (1, 2, 3)]
    found = AttemptCurves([*own, batch(0, [1])], 3)
    assert (list(found.by_name), found.has_more_names) == (["memory1", "memory2", "loss"], True)


def test_latest_metrics_come_from_the_lowest_rank_that_reports_each() -> None:
    ephemeral = Ephemeral(barriers_count=1)
    ephemeral.progressed(ATTEMPT, 1, {"step": 2, "loss": 0.5, "memory_gb": 60}, 1)
    ephemeral.progressed(ATTEMPT, 0, {"step": 1, "memory_gb": 70}, 1)
    assert ephemeral.metrics(ATTEMPT) == ephemeral.progress(7)[ATTEMPT] == {"step": 1, "memory_gb": 70, "loss": 0.5}


@pytest.mark.parametrize("seed", range(5))
def test_a_file_reads_the_same_whatever_was_read_before(seed: int) -> None:
    """A read can end inside a line, a crash can cut one short, and a file can be replaced by a longer one."""

    def contents(found: AttemptCurves) -> object:
        return {
            name: (each.steps[:], each.times_ms[:], str(each.values), each.gaps[:])
            for name, each in found.by_name.items()
        }

    rng, data, earlier = random.Random(seed), b"{}", None
    for number in range(80):
        fields = {"restart": number // 30, "rank": int(number < 10 or rng.random() < 0.1)}
        added = batch(number + number // 20, rng.sample(range(99), 3), rng.choice([None, "nan"]), **fields)
        line = b"\n" + msgspec.json.encode(added)
        data += line[: -5 if rng.random() < 0.1 else None]
        if rng.random() < 0.1:
            data = data.replace(b'"at_ms":1', b'"at_ms":2', 1)
        part, before = data[: rng.choice([None, None, -3])], earlier and contents(earlier)
        found = assemble([part], 256, earlier)
        assert contents(found) == contents(assemble([part, b""], 256))
        assert before == (earlier and contents(earlier))
        earlier = found


async def test_only_the_new_batches_of_a_file_are_decoded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store, added = files(tmp_path), []
    await store.append(ATTEMPT, batch(0, [1, 2]))
    earlier = await store.read(ATTEMPT)
    await store.append(ATTEMPT, batch(1, [3]))
    monkeypatch.setattr(AttemptCurves, "add", lambda self, each: added.append(each.number))
    assert (await store.read(ATTEMPT)).by_name["loss"].steps == earlier.by_name["loss"].steps
    assert added == [1]
