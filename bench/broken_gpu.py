"""Count how often a sweep without retries blames a GPU: rightly if one is broken, and wrongly for bad parameters.

Each sweep has 60 trials of about ten minutes on four or eight GPUs, and runs in the real core on a virtual clock.
"""

import random
from collections.abc import Callable, Collection

from bench.table import show
from ffd.core import events as ev
from ffd.core.model import AttemptId
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

TRIALS_COUNT = 60
TRIAL_MS = 600_000
BROKEN_GPU = 2
SWEEP = f"tasks:\n  t: {{foreach: range({TRIALS_COUNT}), resources: {{gpus: 1}}, run: x}}"
FAILURE_TIMES = {"at once": 0.01, "after loading": 0.6}  # as a share of a trial
BAD_TRIALS: dict[str, Callable[[random.Random], Collection[int]]] = {
    "none": lambda rng: (),
    "5% at random": lambda rng: rng.sample(range(TRIALS_COUNT), TRIALS_COUNT // 20),
    "20% at random": lambda rng: rng.sample(range(TRIALS_COUNT), TRIALS_COUNT // 5),
    "12 in a row": lambda rng: range(rng.randrange(TRIALS_COUNT - 12), TRIALS_COUNT)[:12],
    "one value of a grid": lambda rng: range(rng.randrange(3), TRIALS_COUNT, rng.randint(3, 8)),
}
CASES = [(True, "none"), (True, "5% at random"), *((False, name) for name in BAD_TRIALS if name != "none")]


def run_sweep(seed: int, is_broken: bool, pattern: str, failure_share: float) -> tuple[bool, int]:
    """Return whether a GPU was quarantined, and how many good trials never succeeded."""
    rng = random.Random(seed)
    bad = BAD_TRIALS[pattern](rng)
    durations_ms = [TRIAL_MS * rng.uniform(0.8, 1.2) for _ in range(TRIALS_COUNT)]

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        has_broken_gpu = is_broken and BROKEN_GPU in cluster.launch_requests[attempt].places[rank].gpus
        if has_broken_gpu or attempt.item in bad:
            return Behaviour(run_ms=round(durations_ms[attempt.item] * failure_share), exit_code=1)
        return Behaviour(run_ms=round(durations_ms[attempt.item]))

    cluster = Cluster(nodes(1, gpu_count=rng.choice((4, 8))), behave, now_ms=1_000, is_checked=False)
    cluster.send(submit(from_yaml(SWEEP)))
    cluster.run()
    succeeded_count = sum(event.outcome == "succeeded" for event in cluster.of(ev.AttemptEnded))
    return bool(cluster.of(ev.NodeQuarantined)), TRIALS_COUNT - len(bad) - succeeded_count


def main(count: str = "50") -> None:
    rows = []
    for when, share in FAILURE_TIMES.items():
        for is_broken, pattern in CASES:
            blamed, lost = zip(*(run_sweep(seed, is_broken, pattern, share) for seed in range(int(count))), strict=True)
            hardware = "a broken GPU" if is_broken else "healthy GPUs"
            result = f"{sum(blamed)} of {count} blame a GPU; {sum(lost) / int(count):.1f} good trials fail"
            rows.append((f"{hardware}, failures {when}, bad trials: {pattern}", result, ""))
    show(rows)
