"""The stream of `ffd cp`, from the sender in the task to the files that the client writes."""

import io
import json
import os
import random
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import anyio
import pytest

from ffd.cli.debugging.file_receiver import Copied, copy_files
from ffd.errors import FfdError, Refusal
from ffd.plugins.runtime.file_sender import Sender, open_without_links
from ffd.proto.ffd.v1 import exec_pb2 as pb

SECRET = b"not for the client"
NAMES = ("a", "b", "c d", "line\nbreak", "-x", "é", os.fsdecode(b"\xff"))


@pytest.fixture
def task(tmp_path: Path) -> Path:
    """Return a task's working directory. Beside it are `checkpoint`, `outside` and the empty `dest`."""
    for name in ("work/private", "checkpoint", "outside", "dest"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("work/private/key", "outside/key"):
        (tmp_path / name).write_bytes(SECRET)
    return tmp_path / "work"


def send(task: Path, path: str, on_write: Callable[[bytes], object] = len) -> bytes:
    class Stream(io.BytesIO):
        def write(self, data: Any) -> int:
            on_write(data)
            return super().write(data)

    stream = Stream()
    Sender(stream, [str(task), str(task.parent / "checkpoint")], [str(task / "private")]).send(str(task), path)
    return stream.getvalue()


def receive(task: Path, stream: bytes, piece_bytes: int = 1 << 20, **options: Any) -> Copied:
    async def call(request: pb.CopyRequest, deliver: Any) -> None:
        for start in range(0, len(stream), piece_bytes):
            await deliver(pb.CopyResponse(data=stream[start : start + piece_bytes]))

    client: Any = SimpleNamespace(_copy=call)
    return anyio.run(lambda: copy_files(client, pb.ReplicaRef(), "copy", str(task.parent / "dest"), **options))


def files_in(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("seed", range(20))
def test_a_random_tree_arrives_whole_and_nothing_else_does(task: Path, seed: int) -> None:
    rng, directories, files = random.Random(seed), [task, task.parent / "checkpoint"], list[Path]()
    forbidden = [task.parent, task.parent / "outside", task.parent / "outside/key", task / "private/key", task / "none"]
    for _ in range(30):
        path, kind = rng.choice(directories) / rng.choice(NAMES), rng.randrange(3)
        if os.path.lexists(path):
            continue
        if kind == 0:
            path.mkdir()
            directories.append(path)
        elif kind == 1:
            path.write_bytes(rng.randbytes(rng.choice((0, 1, 300))))
            path.chmod(rng.choice((0o644, 0o755)))
            files.append(path)
        else:
            target = rng.choice((*directories, *files, *forbidden))
            path.symlink_to(rng.choice((target, os.path.relpath(target, path.parent))))
    stream = send(task, ".")
    copied = receive(task, stream, rng.choice((97, 1 << 20)))
    assert SECRET not in stream and copied.is_complete
    for path in task.rglob("*"):
        copy = copied.path / path.relative_to(task)
        assert copy.resolve().is_relative_to(copied.path)
        if path.resolve() in files:
            assert (copy.read_bytes(), os.access(copy, os.X_OK)) == (path.read_bytes(), os.access(path, os.X_OK))
        elif path.resolve() in directories:
            assert copy.is_dir()
        else:
            assert not os.path.lexists(copy) and copied.warnings


@pytest.mark.parametrize("path", ["..", "../outside/key", "link/key", "private/key", "link/../outside", "{}/outside"])
def test_a_path_outside_the_directories_is_refused(task: Path, path: str) -> None:
    (task / "link").symlink_to("../outside")
    with pytest.raises(Refusal, match="outside the task's working and checkpoint directories"):
        receive(task, send(task, path.format(task.parent)))
    assert not os.listdir(task.parent / "dest")


def test_a_link_that_appears_after_the_check_is_not_followed(task: Path) -> None:
    (task / "link").symlink_to("../outside")
    with pytest.raises(OSError, match="link"):
        open_without_links(f"{task.resolve()}/link/key", 0)


def test_a_stream_that_ends_early_leaves_nothing(task: Path) -> None:
    (task / "model").write_bytes(b"weights\n" * 3)
    stream = send(task, "model")
    for size in range(0, len(stream), 7):
        with pytest.raises(FfdError, match="cut short"):
            receive(task, stream[:size])
        assert not os.listdir(task.parent / "dest")


@pytest.mark.parametrize("new", [b"", b"longer weights"])
@pytest.mark.parametrize(("path", "expected"), [("out", "/model.incomplete"), ("out/model", "")])
def test_a_file_that_changes_gets_another_name(task: Path, path: str, expected: str, new: bytes) -> None:
    (task / "out").mkdir()
    (task / "out/model").write_bytes(b"weights")
    (task.parent / "dest/copy").write_bytes(b"earlier")
    stream = send(task, path, lambda data: b'"file"' in data and (task / "out/model").write_bytes(new))
    copied = receive(task, stream, overwrite=True)
    assert not copied.is_complete and "changed while it was copied" in copied.warnings[0]
    assert files_in(task.parent / "dest") == {f"copy.incomplete{expected}": new[:7], "copy": b"earlier"}


def test_a_file_that_vanishes_is_reported(task: Path) -> None:
    (task / "model").write_bytes(b"weights")
    copied = receive(task, send(task, ".", lambda data: b'"directory"' in data and (task / "model").unlink()))
    assert not copied.is_complete and "cannot read copy/model: No such file or directory" in copied.warnings


@pytest.mark.parametrize(
    "records",
    [
        [("file", "../escaped")],
        [("file", "/escaped")],
        [("directory", ".."), ("file", "../escaped")],
        [("link", "a", "../.."), ("file", "a/escaped")],
        [("link", "a", "../../outside")],
        [("link", "a", "/")],
        [("file", "a"), ("file", "a")],
        [("file", 7)],
        [("file", "a\0")],
        [("data", "a")],
        [("device", "a")],
    ],
)
def test_an_invalid_stream_writes_nothing(task: Path, records: list[tuple[Any, ...]]) -> None:
    before = sorted(task.parent.rglob("*"))
    lines = [
        dict(zip(("kind", "path", "target"), each, strict=False)) for each in (("directory", ""), *records, ("end",))
    ]
    with pytest.raises(Refusal, match="invalid"):
        receive(task, "".join(f"{json.dumps(line)}\n" for line in lines).encode())
    assert sorted(task.parent.rglob("*")) == before
