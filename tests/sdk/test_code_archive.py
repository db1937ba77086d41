"""Tests of the code snapshot format: packing is deterministic, and no archive can write outside its directory."""

import io
import os
import random
import stat
import warnings
import zipfile
from pathlib import Path

import pytest

from ffd.errors import Refusal
from ffd.sdk.snapshots import archive
from ffd.sdk.snapshots.archive import Archive, pack, unpack

FILE, LINK = stat.S_IFREG | 0o644, stat.S_IFLNK | 0o777


def zipped(*entries: tuple[str, int, str]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive, warnings.catch_warnings(action="ignore"):
        for name, mode, content in entries:
            entry = zipfile.ZipInfo(name)
            entry.external_attr = mode << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


def test_round_trip_keeps_contents_executable_bits_and_links(tmp_path: Path) -> None:
    tree, copy = tmp_path / "tree", tmp_path / "copy"
    (tree / "conf").mkdir(parents=True)
    (tree / "conf/größe.yaml").write_text("a: 1")
    (tree / "run.sh").write_text("true")
    (tree / "run.sh").chmod(0o700)
    (tree / "current").symlink_to(tree / "conf")
    paths = ["conf/größe.yaml", "current", "run.sh"]
    packed = pack(str(tree), paths, {"workflow.yaml": b"tasks: {}"})

    os.utime(tree / "run.sh", (1, 1))
    assert pack(str(tree), paths[::-1], {"workflow.yaml": b"tasks: {}"}) == packed
    assert unpack(packed, str(copy)) == paths
    assert sorted(os.listdir(copy)) == ["conf", "current", "run.sh"]
    assert os.readlink(copy / "current") == "conf" and (copy / "current/größe.yaml").read_text() == "a: 1"
    assert os.access(copy / "run.sh", os.X_OK) and not os.access(copy / "conf/größe.yaml", os.X_OK)
    assert Archive(packed).read("current/größe.yaml") == b"a: 1"
    assert Archive(packed).documents() == {"workflow.yaml": b"tasks: {}"}
    with pytest.raises(FileExistsError):
        unpack(packed, str(copy))


@pytest.mark.parametrize(
    "entries",
    [
        [("../x", FILE, "")],
        [("a/../../x", FILE, "")],
        [("a//x", FILE, "")],
        [("x", FILE, "1"), ("x", FILE, "2")],
        [("x", stat.S_IFIFO, "")],
        [("l", LINK, "..")],
        [("l", LINK, "/")],
        [("l", LINK, "l")],
        [("l", LINK, "")],
        [("a/up", LINK, ".."), ("l", LINK, "a/up/..")],
        [("l", LINK, "d"), ("l-x", FILE, ""), ("l/x", FILE, "")],
        [(".ffd-workflow/../x", FILE, "")],
    ],
    ids=str,
)
def test_unsafe_archive_is_refused_before_anything_is_written(tmp_path: Path, entries: list) -> None:
    with pytest.raises(Refusal, match="invalid code snapshot"):
        unpack(zipped(("fine", FILE, ""), *entries), str(tmp_path / "in/copy"))
    assert not os.listdir(tmp_path)


def test_absolute_path_and_existing_link_are_refused(tmp_path: Path) -> None:
    with pytest.raises(Refusal, match="not a relative path"):
        unpack(zipped((f"{tmp_path}/x", FILE, "")), str(tmp_path / "copy"))
    (tmp_path / "copy").mkdir()
    (tmp_path / "copy/up").symlink_to(tmp_path)
    with pytest.raises(Refusal, match="leads out of"):
        unpack(zipped(("up/x", FILE, "")), str(tmp_path / "copy"))
    assert os.listdir(tmp_path) == ["copy"]


def test_limits_apply_to_the_expanded_tree(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "EXPANDED_BYTES", 10_000)
    monkeypatch.setattr(archive, "FILES_COUNT", 2)
    with pytest.raises(Refusal, match="expands to more than 10,000 bytes"):
        Archive(zipped(("x", FILE, "0" * 10_001)))
    with pytest.raises(Refusal, match="more than 2 files"):
        Archive(zipped(*((name, FILE, "") for name in "abc")))


def test_damaged_archive_is_refused_or_readable() -> None:
    packed, rng = zipped(("a/x", FILE, "some text " * 20), ("l", LINK, "a")), random.Random(1)
    for _ in range(1_000):
        damaged = bytearray(packed)
        damaged[rng.randrange(len(damaged))] = rng.randrange(256)
        try:
            assert Archive(bytes(damaged)).read("a/x") in (b"some text " * 20, None, b"")
        except Refusal as refusal:
            assert refusal.field == "code"


def test_digest_covers_what_a_path_can_reach_and_nothing_else() -> None:
    def digests(**contents: str) -> dict[str, str]:
        names = {"own": "src/a.py", "linked": "shared/b.py", "other": "src.txt", "document": ".ffd-workflow/w.yaml"}
        files = [(name, FILE, contents.get(key, "")) for key, name in names.items()]
        archive = Archive(zipped(*files, ("src/lib", LINK, "../shared")))
        return {path: archive.digest(path) for path in (".", "src", "src/a.py", "src/lib/b.py", "missing")}

    def changed(key: str) -> set[str]:
        return {path for path, digest in digests(**{key: "edited"}).items() if digest != digests()[path]}

    assert digests()["missing"] == ""
    assert changed("own") == {".", "src", "src/a.py"}
    assert changed("linked") == {".", "src", "src/lib/b.py"}
    assert changed("other") == {"."}
    assert changed("document") == set()
