"""Test the shared text formatting functions."""

from ffd.core.text import did_you_mean, short_duration, some


def test_short_duration_changes_units_at_each_boundary() -> None:
    boundaries_ms = (0, 1_000, 60_000, 3_600_000, 86_400_000)
    assert [short_duration(ms - 1) for ms in boundaries_ms] == ["0ms", "999ms", "59s", "59m59s", "23h59m"]
    assert [short_duration(ms) for ms in boundaries_ms] == ["0ms", "1s", "1m00s", "1h00m", "1d00h"]


def test_some_counts_each_name_once() -> None:
    assert some(["a", "a", "b"], 2) == "a, b"
    assert some(["a", "b", "c", "c"], 2) == "a, b and 1 more"


def test_did_you_mean_suggests_only_similar_names() -> None:
    known = ["training", "train", "publish"]
    assert did_you_mean("trai", known) == "did you mean train?"
    assert did_you_mean("trai", known, template="`{}`", most=3) == "did you mean `train` or `training`?"
    assert did_you_mean("xyz", known) == ""
