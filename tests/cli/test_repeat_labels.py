"""Test which values of the label `ffd-notify` a repeat drops as its original submitter's wish."""

import pytest

from ffd.protocol.notice_shapes import asks_for_notices


@pytest.mark.parametrize(
    ("label", "is_wish"), [("end", True), ("start, typo", True), ("none", True), ("team-channel", False), ("", False)]
)
def test_only_a_label_that_names_notices_is_a_wish(label, is_wish):
    assert asks_for_notices(label) == is_wish
