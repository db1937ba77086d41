"""A value that a workflow file repeats is stored once, and reads back unchanged."""

from pathlib import Path
from random import Random

import msgspec
import pytest

from ffd.compiler.source import compile_source
from ffd.core.workflow import spec_rows
from ffd.core.workflow.spec_rows import MARK, compact_row, decode_spec
from ffd.testing.builders import from_yaml

encode = msgspec.msgpack.encode
EXAMPLES = sorted((Path(__file__).parents[2] / "config" / "examples").rglob("*.yaml"))
LONG = "x" * 5_000


@pytest.mark.parametrize(
    "task",
    [
        "{run: *text}",
        "{run: echo N, env: {A: *text, B: bN}}",
        "{run: echo, files: {a: *text, b: bN}}",
        "{command: [echo, *text, aN]}",
        "{call: 'm:f', with: {a: {b: [*text, N, 1.0, null, true]}}}",
        "{run: echo N, foreach: *list}",
    ],
)
def test_aliases_take_space_once(task):
    first = f"  first: {{run: &text {LONG}, foreach: &list {list(range(1_000, 2_000))}}}\n"
    spec = from_yaml("tasks:\n" + first + "".join(f"  t{n}: {task.replace('N', str(n))}\n" for n in range(100)))
    row = compact_row(encode(spec))
    assert len(row) < 25_000
    assert decode_spec(row) == spec and encode(decode_spec(row)) == encode(spec)


def test_row_without_repetition_stays_plain():
    spec = from_yaml("tasks:\n" + "".join(f"  t{n}: {{run: echo {n} {LONG}}}\n" for n in range(60)))
    assert compact_row(encode(spec)) == encode(spec)


def test_examples_read_back_unchanged_and_damage_is_a_decode_error(monkeypatch):
    monkeypatch.setattr(spec_rows, "MIN_ROW_BYTES", 0)
    monkeypatch.setattr(spec_rows, "MIN_SHARED_BYTES", 40)
    specs = [spec for path in EXAMPLES if (spec := compile_source(path.read_bytes(), path.name).spec)]
    assert specs
    random = Random(0)
    for spec in specs:
        repeated = msgspec.structs.replace(spec, tasks=spec.tasks * 10, finally_tasks=spec.tasks)
        row = compact_row(encode(repeated))
        assert row.startswith(MARK) and encode(decode_spec(row)) == encode(decode_spec(encode(repeated)))
        with pytest.raises(msgspec.DecodeError):
            decode_spec(row[: random.randrange(1, len(row))])
    for table in ([], [1], [{"tasks": 1}], [msgspec.msgpack.Ext(1, b"\x07")]):
        with pytest.raises(msgspec.DecodeError):
            decode_spec(MARK + encode(table))
