"""A run's logs take less than half of the free space, and lose nothing while there is room."""

import os
from pathlib import Path
from random import Random

import pytest

from ffd.host.free_space import FreeSpace
from ffd.plugins.logs import files
from ffd.plugins.runtime import log_truncation
from ffd.plugins.runtime.log_truncation import MIN_LIMIT_BYTES, Log, LogSpace, dropped_range

pytestmark = pytest.mark.safety

MIB = 1 << 20
VOLUME_BYTES = 40 * MIB
LINE_BYTES = 4096


def lines(start: int, end: int) -> bytes:
    """Return the bytes between two offsets of any log. Each line names its offset."""
    return b"".join(b"%04095d\n" % offset for offset in range(start, end, LINE_BYTES))


class Volume:
    """A directory that reports the free space of a small volume."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.other_bytes = 0
        self.space = LogSpace(str(root), 1 << 30)
        self.logs: dict[str, Log] = {}

    def used_bytes(self) -> int:
        return sum(os.stat(log.path).st_blocks * 512 for log in self.logs.values())

    def free_space(self, directory: str) -> FreeSpace:
        return FreeSpace(VOLUME_BYTES - self.other_bytes - self.used_bytes(), VOLUME_BYTES)

    def write(self, name: str, size_bytes: int) -> None:
        path = self.root / f"{name}.log"
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("ab") as file:
            file.write(lines(file.tell(), file.tell() + size_bytes))
        self.space.check(self.logs.setdefault(name, Log(str(path), 0)))

    def restart(self, log_bytes: int) -> None:
        self.space = LogSpace(str(self.root), log_bytes)
        self.logs = {name: Log(log.path, 0, is_resumed=True) for name, log in self.logs.items()}

    def readable_bytes(self, name: str) -> int:
        """Check that a reader gets only the right bytes, and is told of all others."""
        offset = total_bytes = 0
        while (chunk := files.read(f"{self.root}/{name}", offset, MIB)).data:
            assert chunk.offset == offset + chunk.dropped_bytes
            assert chunk.data == lines(chunk.offset, chunk.next_offset)
            offset = chunk.next_offset
            total_bytes += len(chunk.data)
        assert offset == os.path.getsize(self.logs[name].path)
        return total_bytes


@pytest.fixture
def volume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Volume:
    volume = Volume(tmp_path)
    monkeypatch.setattr(log_truncation, "read_free_space", volume.free_space)
    return volume


@pytest.mark.parametrize("order", ["gang", "fan-out", "random"])
def test_a_runaway_run_leaves_half_of_the_volume_to_others(volume: Volume, order: str) -> None:
    names = [f"1/train.0.1/{rank}" for rank in range(40)]
    writes = names * 8 if order == "gang" else sorted(names * 8)
    if order == "random":
        Random(0).shuffle(writes)
    for name in writes:
        volume.write(name, MIB // 4)
    assert VOLUME_BYTES / 4 < volume.used_bytes() <= VOLUME_BYTES / 2 + len(names) * MIN_LIMIT_BYTES
    assert all(volume.readable_bytes(name) >= MIN_LIMIT_BYTES * 3 // 4 for name in names)
    volume.write("2/train.0.1", MIB)
    assert volume.readable_bytes("2/train.0.1") == MIB


@pytest.mark.parametrize("name", ["1/train.{}.1", "1/train.0.1/{}"])
def test_finished_logs_still_count_after_a_restart(volume: Volume, name: str) -> None:
    for number in range(40):
        volume.restart(1 << 30)
        volume.write(name.format(number), MIB)
        volume.write(name.format(number), MIB)
    assert VOLUME_BYTES / 4 < volume.used_bytes() <= VOLUME_BYTES / 2 + 40 * MIN_LIMIT_BYTES


def test_a_programs_own_log_files_do_not_count(volume: Volume) -> None:
    for name in ("run/a.log", "a.0.1.work/a.log", "a.0.1/1.work/a.log"):
        (volume.root / "1" / name).parent.mkdir(parents=True)
        (volume.root / "1" / name).write_bytes(lines(0, 8 * MIB))
    volume.write("1/a.0.1", 6 * MIB)
    assert volume.readable_bytes("1/a.0.1") == 6 * MIB


@pytest.mark.parametrize("restarts", [False, True])
def test_a_full_disk_does_not_take_what_a_log_has(volume: Volume, restarts: bool) -> None:
    volume.write("1/a", 2 * MIB)
    volume.other_bytes = VOLUME_BYTES - 2 * MIB
    if restarts:
        volume.restart(1 << 30)
        volume.write("1/a", 0)
    for _ in range(20):
        volume.write("1/a", MIB // 4)
        assert 1.5 * MIB <= volume.readable_bytes("1/a") <= 2 * MIB


def test_logs_that_a_cold_store_has_taken_do_not_count(volume: Volume) -> None:
    for item in range(60):
        volume.write(f"1/a.{item}.1", MIB)
        assert volume.readable_bytes(f"1/a.{item}.1") == MIB
        os.unlink(volume.logs.pop(f"1/a.{item}.1").path)


@pytest.mark.parametrize("seed", range(5))
def test_a_gap_only_grows_when_the_limit_changes(volume: Volume, seed: int) -> None:
    """A gap that shrank would show freed bytes as zeros."""
    random = Random(seed)
    start = end = 0
    for _ in range(20):
        volume.restart(random.choice([MIN_LIMIT_BYTES, MIB // 4, MIB, 1 << 30]))
        volume.write("1/a", random.randrange(1, 200) * LINE_BYTES)
        assert volume.readable_bytes("1/a") <= volume.space.log_bytes
        new_start, new_end = dropped_range(f"{volume.root}/1/a")
        assert not end or (new_start <= start and end <= new_end)
        start, end = new_start, new_end
