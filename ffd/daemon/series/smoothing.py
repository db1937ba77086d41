"""Smooth a curve as TensorBoard does, and reduce the result for drawing.

Averages must be computed before points are selected. `downsample` keeps extremes, whose mean is not the curve's:

    all points     0 0 0 0 0 0 1 0 0 0    mean 0.1
    downsampled    0           1     0    mean 0.33
"""

import copy
from array import array

from ffd.daemon.series.curves import Curve, bucket_starts


def smooth(curve: Curve, weight: float) -> Curve:
    """Return the debiased exponential moving average. Non-finite values stay as they are, and do not affect it."""
    import numpy as np  # see slow_imports

    values = np.array(curve.values)
    is_finite = np.isfinite(values)
    sums, span = values[is_finite] * (1 - weight), 1
    while span < len(sums) and weight**span:  # Each pass doubles the number of points that a sum covers.
        sums[span:] += weight**span * sums[:-span]
        span *= 2
    values[is_finite] = sums / (1 - weight ** np.arange(1, len(sums) + 1))
    smoothed = copy.copy(curve)
    smoothed.values = array("d", values.tobytes())
    return smoothed


def bucket_means(curve: Curve, limit: int) -> Curve:
    """Reduce a curve to at most `limit` points: the middle of each bucket, with the mean of its finite values."""
    import numpy as np  # see slow_imports

    if len(curve) <= limit:
        return curve
    values, starts = np.asarray(curve.values), bucket_starts(curve, limit)
    is_finite = np.isfinite(values)
    sums, counts = np.add.reduceat(np.where(is_finite, values, 0), starts), np.add.reduceat(is_finite, starts)
    kept = curve.select([(start + end) // 2 for start, end in zip(starts, [*starts[1:], len(curve)], strict=True)])
    kept.values = array("d", np.where(counts, sums / np.maximum(counts, 1), kept.values).tobytes())
    return kept
