"""Merging the replicas' copies of an artifact gives what they would have made of one shared directory."""

import shutil
from pathlib import Path
from random import Random

import pytest

from ffd.runner.artifacts.gang_changes import InitialFiles

NAMES = ("a", "b", "d/a", "d/b", "d/e/a", "f/a")


def change(root: Path, name: str, text: str | None) -> None:
    if text is None:
        (root / name).unlink(missing_ok=True)
    else:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def contents(root: Path) -> dict[str, str]:
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("seed", range(30))
def test_changes_to_different_files_are_all_kept(tmp_path: Path, seed: int) -> None:
    rng, shared = Random(seed), tmp_path / "shared"
    for name in rng.sample(NAMES, 4):
        change(shared, name, "initial")
    copies = [shutil.copytree(shared, tmp_path / f"{rank}/out") for rank in range(3)]
    initial = [InitialFiles(str(copy), str(copy.parent), "") for copy in copies]
    for name in rng.sample(NAMES, 4):
        text = rng.choice([None, "a new text"])
        change(shared, name, text)
        change(rng.choice(copies), name, text)
    for rank in (1, 2):
        assert list(initial[0].apply(str(copies[rank]), initial[rank].changes(), rank)) == []
    assert contents(copies[0]) == contents(shared)


def test_lowest_rank_wins_a_conflict_which_is_reported(tmp_path: Path) -> None:
    copies = [tmp_path / f"{rank}/out" for rank in range(3)]
    for copy in copies:
        change(copy, "a", "initial")
    initial = [InitialFiles(str(copy), str(copy.parent), "") for copy in copies]
    for rank in (1, 2):
        change(copies[rank], "a", f"rank {rank}")
    conflicts = [list(initial[0].apply(str(copies[rank]), initial[rank].changes(), rank)) for rank in (1, 2)]
    assert conflicts == [[], [f"{copies[0]}/a"]] and contents(copies[0]) == {"a": "rank 1", "a.rank2": "rank 2"}
