"""Test that smoothing agrees with TensorBoard's definition on all points, also after downsampling."""

import math
from itertools import pairwise
from random import Random
from statistics import fmean

import pytest

from ffd.daemon.series.curves import Curve, bucket_starts
from ffd.daemon.series.smoothing import bucket_means, smooth

SKEWED = {
    "successes": lambda random: random.random() < 0.05,
    "exponential": lambda random: random.expovariate(1),
    "spikes": lambda random: random.choices([1, 100, math.nan, math.inf], [997, 1, 1, 1])[0],
}


@pytest.mark.parametrize("weight", [0.01, 0.6, 0.99])
@pytest.mark.parametrize("kind", SKEWED)
def test_a_drawn_point_is_the_mean_of_the_moving_average_in_its_bucket(kind: str, weight: float) -> None:
    random, curve, expected, average, count = Random(f"{kind}{weight}"), Curve(), [], 0.0, 0
    for step in sorted(random.sample(range(50_000), 5_000)):
        curve.steps.append(step)
        curve.times_ms.append(step)
        curve.values.append(value := SKEWED[kind](random))
        if math.isfinite(value):
            average, count = average * weight + (1 - weight) * value, count + 1
            value = average / (1 - weight**count)
        expected.append(value)
    original, smoothed = curve.values.tobytes(), smooth(curve, weight)
    assert list(smoothed.values) == pytest.approx(expected, nan_ok=True) and curve.values.tobytes() == original
    buckets = pairwise([*bucket_starts(curve, 200), len(curve)])
    drawn = list(bucket_means(smoothed, 200).values)
    assert drawn == pytest.approx([fmean(filter(math.isfinite, expected[start:end])) for start, end in buckets])
    assert fmean(drawn) == pytest.approx(fmean(filter(math.isfinite, curve.values)), rel=0.1)
