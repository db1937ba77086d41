"""The end marker of a command in a pod is found wherever the stream is split, and never changes the output."""

import random

import pytest

from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes.streams.exec_shell import MARKER_START
from ffd.plugins.runtime.kubernetes.streams.pod_streams import MarkedStream

TAG = b"ID=7"


def test_the_output_before_the_marker_is_passed_on_exactly() -> None:
    for seed in range(2_000):
        rng = random.Random(seed)
        output = b"".join(rng.choices([MARKER_START, MARKER_START + b"ID", b"=", b"x", b"\0"], k=rng.randrange(12)))
        data, stream, result, position = output + MARKER_START + TAG + b"042late", MarkedStream(TAG), b"", 0
        while position < len(data):
            size = rng.randint(1, 9)
            result += stream.feed(data[position : position + size])
            position += size
            if position <= len(output) and rng.random() < 0.3:  # The command pauses.
                result += stream.release()
                assert result == output[:position] and not stream.is_holding, seed
        assert (result, stream.exit_code) == (output, 42), seed


def test_a_stall_inside_the_marker_is_an_error() -> None:
    stream = MarkedStream(TAG)
    assert stream.feed(b"a" + MARKER_START + b"I") + stream.release() == b"a" + MARKER_START + b"I"
    with pytest.raises(Unavailable, match="not exact"):
        stream.feed(b"D=7000")
