"""Check that the planted bugs still match the source. Unlike the mutation tests, this is part of the default run."""

from support.planted import core_bugs, daemon_bugs, placement_bugs
from support.planted.planting import ROOT


def test_each_snippet_appears_once_in_its_file():
    bugs = core_bugs.BUGS + placement_bugs.BUGS + daemon_bugs.BUGS
    assert not [bug.name for bug in bugs if (ROOT / "ffd" / bug.file).read_text().count(bug.old) != 1]
