"""`ffd why` names the edit that made a cached Python task run again."""

from pathlib import Path

import pytest
from support.doc_pages import PageRunner

pytestmark = [pytest.mark.full, pytest.mark.process]

FLOW = """
import ffd

@ffd.task(cache={"version": "v1"})
def load(data: ffd.File) -> int:
    return len(open(data).read())

@ffd.task(cache=True)
def double(x: int) -> int:
    return 2 * x

@ffd.workflow
def main(data: ffd.File):
    double.step(load.step(data))
"""
RUN = "$ ffd run flow.py -p data=../data.txt"


def test_an_edit_and_new_data_are_named(tmp_path: Path) -> None:
    runner = PageRunner(tmp_path)

    def check(*lines: str) -> None:
        assert runner.run("\n".join(("```console", *lines, "```", "")))

    (tmp_path / "work/flow.py").write_text(FLOW)
    (tmp_path / "data.txt").write_text("a")
    try:
        check("$ ffd daemon run &", RUN)
        (tmp_path / "work/flow.py").write_text("# This line also moves the tasks in the stored document.\n" + FLOW)
        (tmp_path / "work/test_flow.py").write_text("")
        check(
            RUN,
            "... load succeeded with the cached result of main.1/load",
            "$ ffd why main/double",
            "... double: the code snapshot changed since main.1; the snapshots differ in flow.py, test_flow.py (new)",
        )
        (tmp_path / "data.txt").write_text("ab")
        check(
            RUN,
            "$ ffd why main",
            "... load: the input ffd-inputs/data changed since main.1",
            "... double: the argument `x`, the result of load changed since main.2",
        )
    finally:
        runner.close()
