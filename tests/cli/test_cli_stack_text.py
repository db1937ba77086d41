"""The text form of a stack report."""

from collections.abc import Iterable

from ffd.display import terminal
from ffd.protocol.stack_shapes import StackFrame, StackGroup, StackKind, StackMember, StackReport
from ffd.protocol.stack_text import format_report


def group(ranks: Iterable[int], *lines: int, kind: StackKind = "main", problem: str = "") -> StackGroup:
    members = tuple(StackMember(replica=max(rank, 0) // 4, rank=rank, pid=100 + rank) for rank in ranks)
    frames = tuple(StackFrame(file="t.py", line=line, function="f", source=f"call{line}()") for line in lines)
    return StackGroup(kind=kind, members=members, frames=frames, problem=problem)


def text(*groups: StackGroup, is_full: bool = False) -> str:
    report = StackReport(ref="llm.1/train", attempt=2, nodes=tuple(f"n{n}" for n in range(9)), groups=groups)
    return format_report(report, is_full=is_full, highlight="*{}*".format)


def test_the_rank_that_differs_comes_last() -> None:
    workers = group([0, 0, 1, 1], 1, 2, 3, 3, 3, kind="child")
    assert text(group([5], 1, 7, 8), group([0, 1, 2, 3, 4, 6], 1, 9), workers) == (
        "Stacks of llm.1/train, attempt 2 (most recent call last)\n\n"
        "4 child processes of ranks 0-1\n  ...\n  t.py:2 in f\n    call2()\n  t.py:3 in f (3 times)\n    call3()\n\n"
        "ranks 0-4, 6\n  t.py:1 in f\n    call1()\n  t.py:9 in f\n    call9()\n\n"
        "*rank 5 (replica 1 on n1, pid 105)*\n"
        "  t.py:1 in f\n    call1()\n  t.py:7 in f\n    call7()\n  t.py:8 in f\n    call8()\n\n"
        "*Rank 5 differs from 6 others: t.py:7 in f*\n"
    )


def test_the_summary_claims_only_what_the_stacks_show() -> None:
    def summary(*groups: StackGroup) -> str:
        return text(*groups).splitlines()[-1]

    assert summary(group([-1], 5), group([0, 1], 1)) == "All ranks have the same stack."
    assert summary(group([0], 1), group([1], 2)) == "The ranks have 2 different stacks."
    assert summary(group([2], problem="why"), group([0, 1], 1)) == "*Rank 2 gave no stack: why*"
    assert summary(group([2], 1), group([0, 1], problem="why")) == "    call1()"
    assert summary(group([0], 1)) == "    call1()"


def test_many_groups_are_shown_only_in_full() -> None:
    groups = [*(group([rank], rank) for rank in range(12)), group(range(12, 30), 99)]
    assert "not shown: 3" in text(*groups) and "ranks 12-29" in text(*groups)
    assert text(*groups, is_full=True).count("call") == 1 + len(groups)


def test_text_from_the_task_cannot_control_the_terminal() -> None:
    bad = "".join(char for char in map(chr, range(0x10000)) if not terminal.is_safe(char)) + "\nforged"
    frame = StackFrame(file=bad, line=1, function=bad, source=bad)
    odd = StackGroup(kind="main", members=(StackMember(pid=1),), frames=(frame,))
    result = text(odd, group([1], problem=bad), group([2, 3, 4], 1))
    assert terminal.is_safe(result) and "\nforged" not in result
