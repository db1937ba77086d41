"""Test the reading of event files and log lines. An output has the last value that the program wrote, or none."""

import json
import math
import os
import shutil
import struct
import time
from pathlib import Path
from random import Random

import msgspec
import pytest
from support.curves.event_writer import field, file_name, record, scalar, start, value, varint

from ffd.daemon.series.curves import AttemptCurves, StoredBatch
from ffd.host.config.limits import Limits
from ffd.runner.curves import event_directory, last_values, log_lines
from ffd.runner.curves.event_directory import EventDirectory, Places
from ffd.runner.curves.event_files import EventFile
from ffd.runner.curves.last_values import UNKNOWN, LastValues
from ffd.runner.curves.log_lines import LogLines
from ffd.runner.curves.sender import Sender

EVENTS = Path(__file__).parent / "events"
LOADED = json.loads((EVENTS / "loaded.json").read_text())
NANOGPT = r"iter (?P<step>\d+): loss (?P<loss>\S+)"


class Replica:
    """The reader's parts, with a stand-in for the daemon that assembles the curves as the real one does."""

    def __init__(self, root: Path, *outputs: str, places: Places | None = None, regex: str = NANOGPT) -> None:
        self.root, self.batches = root, list[StoredBatch]()
        self.sender = Sender(self._post, 0)
        self.values = LastValues(self.sender, outputs)
        self.events = EventDirectory(str(root), places or Places(str(root), "", None, 0), self.values)
        self.lines = LogLines(regex, self.values)

    def _post(self, route: str, body: dict) -> dict:
        self.batches.append(msgspec.convert(body["points"], StoredBatch))
        return {"is_kept": True, "next_report_ms": 60_000, "ignored": [], "stop_reason": ""}

    def write(self, name: str, *records: bytes) -> Path:
        path = self.root / (name if "tfevents" in name else f"{name}/events.out.tfevents.1.host")
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("ab") as file:
            file.write(b"".join(records))
        list(self.events.read(is_final=False))
        return path

    def print(self, *pieces: bytes) -> None:
        for piece in pieces:
            list(self.lines.feed(piece))

    def finish(self) -> dict[str, str]:
        list(self.events.read(is_final=True))
        self.sender.close(60)
        return self.values.outputs()

    def curves(self) -> dict[str, list[tuple[int, float]]]:
        curves = AttemptCurves(self.batches, 1_000).by_name
        return {name: list(zip(curve.steps, curve.values, strict=True)) for name, curve in curves.items()}


@pytest.fixture(autouse=True)
def search_at_each_poll(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_directory, "SEARCH_PAUSE_FACTOR", 0)


def read_all(path: Path, sizes: list[int] | None = None) -> list:
    """Return (tag, step, value) for each scalar, and None for damage. `sizes` are the stages of a growing file."""
    reader = EventFile()
    with path.open("rb") as file:
        events = [event for size in sizes or [path.stat().st_size] for event in reader.read(file.fileno(), size)]
    return [
        each and (each[0], event.step, each[1]) for event in events for each in (event.scalars if event else [None])
    ]


# ---------------------------------------------------------------------------------------------------- the file format


@pytest.mark.parametrize("name", LOADED)
def test_real_files_give_what_tensorboard_loads_however_they_grow(name: str) -> None:
    path, expected = EVENTS / name, [(tag, step, pytest.approx(float(v), nan_ok=True)) for tag, step, v in LOADED[name]]
    assert expected and read_all(path) == expected
    assert read_all(path, list(range(path.stat().st_size + 1))) == expected


@pytest.mark.parametrize("library", ["torch", "tensorboardx"])
def test_a_real_resume_replaces_the_purged_points(library: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(event_directory, "CLOCK_SKEW_S", math.inf)
    replica = Replica(tmp_path, "loss_train", "accuracy", "zero", "weights")
    shutil.copytree(EVENTS / library, tmp_path, dirs_exist_ok=True)
    assert replica.finish() == {"loss_train": "0.04", "accuracy": "0.9", "zero": "0"}
    assert replica.curves()["Loss/train"] == [(0, 1), (1, 0.5), (2, pytest.approx(1 / 3)), (3, 0.03), (4, 0.04)]
    assert str(replica.curves()["größe"]) == "[(1, nan), (2, -inf)]"


def test_subdirectories_without_digits_name_their_metrics(tmp_path: Path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(event_directory, "CLOCK_SKEW_S", math.inf)
    replica = Replica(tmp_path, "validation_epoch_loss", "epoch_loss", "loss")
    shutil.copytree(EVENTS / "tensorboard", tmp_path / "20250101-1200")
    assert replica.finish() == {"validation_epoch_loss": "0.6666667", "epoch_loss": UNKNOWN}
    assert replica.curves().keys() == {"train/epoch_loss", "validation/epoch_loss"}
    log = capsys.readouterr().err
    assert "its name fits several metrics" in log and "no metric is named loss; did you mean the output " in log


@pytest.mark.parametrize(
    ("dtype", "content", "number"),
    [
        (1, field(4, struct.pack("<f", 0.3)), 0.3),
        (1, b"\x2d" + struct.pack("<f", 0.3), 0.3),
        (2, field(4, struct.pack("<d", 0.3)), 0.3),
        (3, field(7, varint(-2)), -2),
        (9, b"\x50" + varint(1 << 40), 1 << 40),
        (10, field(11, b"\x01"), 1),
        (19, field(13, varint(0x3800)), 0.5),
    ],
)
def test_only_a_tensors_first_value_needs_metadata(dtype: int, content: bytes, number: float, tmp_path: Path) -> None:
    def tensor(tag: bytes, plugin: bytes) -> bytes:
        metadata = field(9, field(1, field(1, plugin))) if plugin else b""
        return record(field(5, field(1, field(1, tag) + field(8, b"\x08" + varint(dtype) + content) + metadata)))

    (tmp_path / "f").write_bytes(
        tensor(b"a", b"scalars") + tensor(b"b", b"text") + tensor(b"a", b"") + tensor(b"b", b"")
    )
    assert read_all(tmp_path / "f") == [("a", 0, number)] * 2


def test_a_scalar_beside_a_large_image_is_read(tmp_path: Path) -> None:
    image = field(1, field(1, b"image") + field(4, bytes(66_000)))
    (tmp_path / "f").write_bytes(record(field(5, image + value("a", 1)), 7) + scalar("a", 8, 2))
    assert read_all(tmp_path / "f") == [("a", 7, 1), ("a", 8, 2)]


@pytest.mark.parametrize("seed", range(3))
def test_damage_never_gives_a_wrong_point_or_output(seed: int, tmp_path: Path, capsys) -> None:
    random, records = Random(seed), [start(), *(scalar("loss", step, step) for step in range(1, 7))]
    whole, ends = b"".join(records), {len(b"".join(records[:count])) for count in range(8)}
    for number in range(40):
        at, length = random.randrange(len(whole)), random.choice([1, 1, 8, 60])
        junk = random.choice([bytes(length), random.randbytes(length), b""])
        data = whole[:at] + junk + random.choice([whole[at + length :], whole[at + length :], whole[at:], b""])
        if data == whole or (whole.startswith(data) and len(data) in ends):
            continue
        replica = Replica(tmp_path / str(number), "loss")
        replica.write("run_1", data)
        output = replica.finish().get("loss")
        assert output in ("6", UNKNOWN) and (output == "6" or not data.endswith(b"".join(records[-2:])))
        assert all(step == value for step, value in replica.curves().get("loss", ()))
        assert "events.out.tfevents" in capsys.readouterr().err


# ------------------------------------------------------------------------------------------------ whose files count


def test_files_from_before_the_attempt_are_skipped(tmp_path: Path, capsys) -> None:
    earlier = Replica(tmp_path)
    for name in ("run_1", "run_2", "run_3"):
        path = earlier.write(name, start(), scalar(name, 9, 9), scalar("loss", 9, 9))
    earlier.finish()
    replica = Replica(tmp_path, "loss", "run_1", "run_2", "run_3", "copied")
    replica.write("run_2", scalar("run_2", 10, 1))
    path.write_bytes(start() + scalar("run_3", 1, 2) + scalar("more", 1, 3))  # the same name and size
    os.utime(path, (1, 1))
    replica.write("run_4", start(time.time() - 3600), scalar("copied", 1, 4))
    assert replica.finish() == {"run_2": "1", "run_3": "2"}
    curves = {name: points for name, points in replica.curves().items() if "/" not in name}
    assert curves == {"run_2": [(10, 1)], "run_3": [(1, 2)], "more": [(1, 3)]}
    assert "is a copy of a file from before this attempt" in capsys.readouterr().err


def test_a_new_file_continues_a_curve_and_a_purge_voids_the_rest(tmp_path: Path) -> None:
    replica = Replica(tmp_path, "loss", "accuracy", "size")
    replica.write("run_1", start(), scalar("size", 0, 5), *(scalar("loss", s, s) for s in (1, 2, 3)), b"\x20\0")
    replica.write("run_0", start(), scalar("accuracy", 3, 1))
    replica.write("run_2", start(), record(field(7, b"\x08\x01"), 2), scalar("loss", 2, 7))
    assert replica.finish() == {"loss": "7", "accuracy": UNKNOWN, "size": UNKNOWN}  # run_1 ends within a record
    assert replica.curves()["loss"] == [(1, 1), (2, 7)]


def test_a_metric_with_two_writers_at_once_gives_no_output(tmp_path: Path, capsys) -> None:
    replica = Replica(tmp_path, "a", "b", "loss")
    replica.write("rank_0", start(), scalar("a", 1, 1), scalar("loss", 1, 1))
    replica.write("rank_1", start(), scalar("a", 1, 2), scalar("b", 1, 2))
    replica.write("rank_0", scalar("a", 2, 1))
    replica.print(b"iter 1: loss 3\n")
    assert replica.finish() == {"a": UNKNOWN, "b": "2", "loss": UNKNOWN}
    assert "write each metric from one process" in capsys.readouterr().err


@pytest.mark.parametrize("run", ["", "Dec26_19-30-05_host/"])
@pytest.mark.parametrize("series", ["acc_top", "acc/top"], ids=["torch", "tensorboardX"])
def test_the_subdirectories_of_a_run_are_separate_series(run: str, series: str, tmp_path: Path) -> None:
    replica = Replica(tmp_path, "loss", "best", "acc", "acc_top5_acc")
    main = f"{run}events.out.tfevents.1.host"
    replica.write(main)  # not flushed yet
    replica.write(f"{run}{series}1", start(), scalar("acc", 1, 1))  # add_scalars
    replica.write(f"{run}{series}5", start(), scalar("acc", 1, 5))
    replica.write(main, start(), scalar("loss", 1, 9), scalar("loss", 2, 8))
    replica.write(f"{run}1735241405.125", start(), scalar("loss", 0, 7), scalar("best", 0, 6))  # add_hparams
    assert replica.finish() == {"loss": "8", "best": "6", "acc": UNKNOWN, "acc_top5_acc": "5"}
    assert replica.curves()["loss"] == [(1, 9), (2, 8)] and replica.curves()["hparams/loss"] == [(0, 7)]


@pytest.mark.parametrize("is_simultaneous", [False, True])
def test_numbered_directories_also_have_their_own_curves(is_simultaneous: bool, tmp_path: Path) -> None:
    replica, folds = Replica(tmp_path, "acc", "fold_0_acc", "fold_1_acc_max"), {0: 0.9, 1: 0.8, 2: 0.5}
    for fold, step in sorted(((f, s) for f in folds for s in range(10)), key=lambda pair: pair[is_simultaneous]):
        replica.write(f"fold_{fold}", b"" if step else start(), scalar("acc", step, folds[fold]))
    merged = UNKNOWN if is_simultaneous else "0.5"
    assert replica.finish() == {"acc": merged, "fold_0_acc": "0.9", "fold_1_acc_max": "0.8"}
    for fold, accuracy in folds.items():
        assert replica.curves()[f"fold_{fold}/acc"] == [(step, accuracy) for step in range(10)]


def test_versions_and_dates_have_no_curves_of_their_own(tmp_path: Path) -> None:
    replica, own = Replica(tmp_path), ["cifar10", "stage2", "lr0.001", "seed_2024"]
    for name in (
        "version_3",
        "Dec26_19-30-05_host",
        "2025-01-31/09-00-59",
        "20250131-1200",
        "ppo__1__1735241405",
        *own,
    ):
        replica.write(name, start(), scalar("a", 1, 1))
    replica.finish()
    assert replica.curves().keys() == {"a", *(f"{name}/a" for name in own)}


@pytest.mark.parametrize(
    ("texts", "low", "high"),
    [
        ("0.9 0.2 0.6", "0.2", "0.9"),
        ("n/a 3 2 inf nan", "2", "3"),
        ("nan", "nan", "nan"),
        ("1,234 5", UNKNOWN, UNKNOWN),
    ],
)
def test_outputs_take_the_extremes_unless_a_metric_has_their_name(texts: str, low: str, high: str, tmp_path) -> None:
    replica = Replica(tmp_path, "loss_min", "loss_max", "q_max")
    replica.write("version_0", start(), scalar("q", 1, 9), scalar("q/max", 1, 8), scalar("q/max", 2, 7))
    replica.print(*(f"iter {step}: loss {text}\n".encode() for step, text in enumerate(texts.split())))
    assert replica.finish() == {"loss_min": low, "loss_max": high, "q_max": "7"}


def test_a_removed_file_gives_no_output_but_a_moved_one_does(tmp_path: Path) -> None:
    replica = Replica(tmp_path, "a", "b")
    replica.write("run_1", start(), scalar("a", 1, 1)).unlink()
    replica.write("run_2", start(), scalar("b", 1, 1), scalar("b", 2, 2)).parent.rename(tmp_path / "run_3")
    (tmp_path / "loop").symlink_to(tmp_path)
    os.mkfifo(tmp_path / "events.out.tfevents.pipe")
    assert replica.finish() == {"a": UNKNOWN, "b": "2"} and replica.curves()["b"] == [(1, 1), (2, 2)]


def test_other_tasks_files_in_a_shared_directory_do_not_count(tmp_path: Path, capsys) -> None:
    replica, exited = Replica(tmp_path, "a", "b", "c", places=Places("", "", None, 0)), 999_999_990
    replica.write(file_name(host="elsewhere"), start(), scalar("a", 1, 1))
    replica.write(file_name(), start(), scalar("a", 1, 2), scalar("b", 1, 2))
    replica.write(file_name(pid=1), start(), scalar("a", 1, 3))
    replica.write(file_name(pid=exited), start(), scalar("b", 2, 4), scalar("c", 2, 4))
    replica.write(f"{file_name(pid=exited)}1", start(), scalar("c", 3, 5))
    assert replica.finish() == {"a": "2", "b": UNKNOWN, "c": "5"}
    log = capsys.readouterr().err
    assert "that other tasks or replicas write" in log and log.count("check that no other task writes there") == 1


@pytest.mark.parametrize(("rank", "expected"), [(0, {"a": "1"}), (1, {})])
def test_only_rank_0_reads_the_checkpoint_directory(rank: int, expected: dict, tmp_path: Path) -> None:
    replica = Replica(tmp_path, "a", places=Places("", str(tmp_path), [], rank))
    replica.write(file_name(host="elsewhere"), start(), scalar("a", 1, 1))
    assert replica.finish() == expected


@pytest.mark.parametrize("limit", ["MAX_FILES_COUNT", "MAX_ENTRIES_COUNT"])
def test_too_many_files_give_no_output(limit: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(event_directory, limit, 2)
    replica = Replica(tmp_path, "a")
    for number in range(3):
        replica.write(f"run_{number}", start(), scalar("a", number, number))
    assert replica.finish() == {"a": UNKNOWN}


def test_many_metrics_need_few_requests_and_leave_room_for_outputs(tmp_path: Path, capsys) -> None:
    replica, tags = Replica(tmp_path, "loss"), [*map(str, range(last_values.MAX_METRICS_COUNT + 1)), "loss"]
    replica.write("version_1", start(), *(record(field(5, b"".join(value(t, s) for t in tags)), s) for s in range(5)))
    assert replica.finish() == {"loss": "4"} and len(replica.batches) <= 18
    assert {len(curve) for curve in replica.curves().values()} == {5} and "512" not in replica.curves()
    assert "skipped some metrics" in capsys.readouterr().err


# ------------------------------------------------------------------------------------------------------------ the log


@pytest.mark.parametrize("seed", range(5))
def test_lines_are_found_however_the_output_is_split(seed: int, tmp_path: Path) -> None:
    output = (
        b"iter 0: loss 4.25, time 12ms\r\n\xff\x00 junk\n\x1b[1miter 1\x1b[0m: loss \x1b[32m3e-1\x1b[0m\r"
        b"iter 1: loss 3e-1\r 50%|\xe2\x96\x88| iter 2: loss nan]\b\biter 3: loss '1.5'. iter 4: loss 0.125.\n"
    )
    cuts = sorted(Random(seed).sample(range(len(output)), 20 * seed))
    replica = Replica(tmp_path, "loss")
    replica.print(*(output[begin:end] for begin, end in zip([0, *cuts], [*cuts, None], strict=True)))
    assert replica.finish() == {"loss": "0.125"}
    assert str(replica.curves()) == "{'loss': [(0, 4.25), (1, 0.3), (2, nan), (3, 1.5), (4, 0.125)]}"


@pytest.mark.parametrize(
    ("regex", "curves"),
    [
        (r"step (?P<step>\d+)|a=(?P<a>\d+)|b=(?P<b>\d+)", {"a": [(5, 1), (9, 1)], "b": [(5, 2)]}),
        (r"a=(?P<a>\d+)(?: b=(?P<b>\d+))?", {"a": [(1, 1), (2, 1)], "b": [(1, 2)]}),
    ],
)
def test_a_match_without_a_step_uses_the_latest_step_or_a_count(regex: str, curves: dict, tmp_path: Path) -> None:
    replica = Replica(tmp_path, regex=regex)
    replica.print(b"step 5\na=1 b=2\nstep 9 a=1\n")
    assert replica.finish() == {} and replica.curves() == curves


@pytest.mark.parametrize("group", [r"\S+", r"[\d.]+", r"\d+\.\d+", r"[-+.\de]+"])
@pytest.mark.parametrize("text", ["9.1e-05", "1.5E+20", "nan", "NaN", "inf", "0.25"])
@pytest.mark.parametrize("regex", ["loss (?P<loss>%s)", r"iter (?P<step>\d+)(?:: loss (?P<loss>%s))?"])
def test_a_group_for_decimals_reads_the_number_that_was_printed(regex, group, text, tmp_path: Path) -> None:
    replica = Replica(tmp_path, "loss", regex=regex % group)
    replica.print(f"iter 1: loss 0.5\niter 2: loss {text}, norm inf\ninfo\n".encode())
    assert repr(float(replica.finish()["loss"])) == repr(float(text))


SKIPPED_LINES = {
    "is not a number": [b"iter 2: loss 1,234\n", b"iter 2: loss 1_0\n", b"iter 2: loss 31415926\n"],
    "`step` is not a number": [b"iter 99999999999999999999: loss 2\n"],
    "more than 1 MiB": [b"iter 2: loss 2 " + bytes(log_lines.MAX_LINE_BYTES)],
    "too slow": [b"a" * 60 + b"\n"],
}


@pytest.mark.parametrize("has_later_value", [False, True])
@pytest.mark.parametrize("reason", SKIPPED_LINES)
def test_a_skipped_line_voids_earlier_values(reason: str, has_later_value: bool, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(log_lines, "LINE_CPU_S", 0.02 if reason == "too slow" else 60)
    monkeypatch.setenv("FFD_SECRET_NAMES", "PIN")
    monkeypatch.setenv("PIN", "31415926")
    for line in SKIPPED_LINES[reason]:
        replica = Replica(tmp_path, "loss", regex=f"{NANOGPT}|^(a+)+b")
        with replica.lines.time_limit():
            replica.print(b"iter 1: loss 1\n", line, b"\niter 3: loss 3\n" * has_later_value)
        assert replica.finish() == {"loss": "3" if has_later_value else UNKNOWN}
        assert replica.curves() == {"loss": [(1, 1), (3, 3)][: 1 + has_later_value]}
        assert reason in capsys.readouterr().err


def test_the_lines_around_a_gap_are_not_joined(tmp_path: Path) -> None:
    replica = Replica(tmp_path, "loss")
    replica.print(b"iter 1: loss 1\niter 2: loss 2")
    replica.lines.skip("a gap")
    replica.print(b"5 iter 3: loss 3\n")
    assert replica.finish() == {"loss": UNKNOWN} and replica.curves() == {"loss": [(1, 1)]}


def test_secrets_in_tags_are_masked(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("FFD_SECRET_NAMES", "KEY")
    monkeypatch.setenv("KEY", "hunter22")
    replica = Replica(tmp_path)
    replica.write("version_1", start(), scalar("hunter22/loss", 1, 1))
    assert replica.finish() == {} and replica.curves() == {"***/loss": [(1, 1)]}


def test_numbered_copies_leave_room_for_256_other_curves(tmp_path: Path) -> None:
    replica, tags = Replica(tmp_path), ["acc", *map(str, range(255))]
    for fold in range(140):
        replica.write(f"fold_{fold}", start(), scalar("acc", fold, 1))
    replica.write("version_1", start(), *(scalar(tag, 200, 1) for tag in tags))
    replica.finish()
    assert replica.curves().keys() > set(tags) and len(replica.curves()) <= Limits().metrics_count


@pytest.mark.parametrize(
    ("regex", "line", "value"),
    [
        (r"reward (?P<r>[\d.]+)", "reward -3.5", "-3.5"),
        (r"reward=(?P<r>\d+\.\d+)", "2026-01-31 reward=-3.5e-2", "-0.035"),
        (r"reward.*?(?P<r>[\d.]+)", "reward: -3.5", "-3.5"),
        (r"mean-reward (?P<r>[0-9.]+)", "mean-reward -3.5", "-3.5"),
        (r"reward -?(?P<r>[\d.]+)", "reward -3.5", "3.5"),
        (r"reward.(?P<r>[\d.]+)", "reward-3.5", "3.5"),
        (r"reward (?P<r>[\d.]+)", "reward 3.5 offset -1", "3.5"),
    ],
)
def test_a_group_for_decimals_keeps_the_sign(regex: str, line: str, value: str, tmp_path: Path) -> None:
    replica = Replica(tmp_path, "r", regex=regex)
    replica.print(f"reward 0.5\n{line}\n".encode())
    assert replica.finish() == {"r": value}


@pytest.mark.parametrize(
    ("group", "line", "quoted"),
    [
        ("[0-9.]+", "init: best loss -1", '"init: best loss -1"'),
        ("[0-9.]+", "loss -1 for hunter-22", "a line with a secret"),
        ("[0-9.]+", "loss 1 and reward -1", ""),
        ("-?[0-9.]+", "loss -1", ""),
        (r"\S+", "loss -1", ""),
    ],
)
def test_a_line_that_matches_only_with_a_sign_is_quoted_once(tmp_path, monkeypatch, capfd, group, line, quoted) -> None:
    monkeypatch.setenv("FFD_SECRET_NAMES", "KEY")
    monkeypatch.setenv("KEY", "hunter-22")
    replica = Replica(tmp_path, "loss", regex=f"loss (?P<loss>{group})")
    replica.print(f"{line}\n{line} again\n".encode())
    replica.finish()
    assert replica.lines.signed_line == quoted
    assert "".join(capfd.readouterr()).count("a negative number was read") == (1 if quoted else 0)
