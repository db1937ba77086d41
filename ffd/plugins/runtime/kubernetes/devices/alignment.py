"""Choose the PCIe roots from which a pod gets its GPUs and NICs, so that RDMA traffic need not cross the CPUs.

For example, a pod requests 2 GPUs and 2 NICs:

    root           A   B   C
    free GPUs      2   2   2
    free NICs      0   1   1
    chosen GPUs    0   1   1
    chosen NICs    0   1   1

A pod without NICs would get both GPUs of A, and leave the others to pods that need NICs. If the free devices cannot be
aligned, the pod gets unaligned ones instead of waiting.

A claim's `matchAttribute` constraint cannot express this. It puts all devices on one root, or leaves the pod pending.
"""

import math
from collections import Counter


def choose_roots(
    free_gpus: Counter[str], free_nics: Counter[str], gpu_count: int, nic_count: int
) -> tuple[Counter[str], Counter[str]] | None:
    """Return how many GPUs and how many NICs to take from each root, or None if too few are free."""
    if free_gpus.total() < gpu_count or free_nics.total() < nic_count:
        return None
    paired = _paired_roots(free_gpus, free_nics, gpu_count, nic_count)
    gpus, nics = Counter(paired), Counter(paired)
    # A pod that needs only one type of device avoids the roots that have the other type.
    sign = -1 if gpu_count and nic_count else 1
    for chosen, free, count, partners, free_partners in (
        (gpus, free_gpus, gpu_count, nics, free_nics),
        (nics, free_nics, nic_count, gpus, free_gpus),
    ):
        while chosen.total() < count:
            # Prefer the roots that the pod already uses, in proportion to its devices of the other type there.
            costs = [
                (chosen[root] / partners[root] if partners[root] else math.inf, sign * free_partners[root], size, root)
                for root, size in free.items()
                if chosen[root] < size
            ]
            chosen[min(costs)[-1]] += 1  # the root with the lowest cost
    return gpus, nics


def _paired_roots(free_gpus: Counter[str], free_nics: Counter[str], gpu_count: int, nic_count: int) -> tuple[str, ...]:
    """Return the roots from which to take at least one GPU and one NIC each.

    These are the fewest roots that have enough of both, or the largest ones if the pod cannot be fully aligned.
    """
    roots = sorted(free_gpus & free_nics, key=lambda root: (free_gpus[root], root))
    fewest: dict[tuple[int, int], tuple[str, ...]] = {(0, 0): ()}  # By the GPUs and NICs that the roots can supply.
    for root in roots:
        for (gpus, nics), others in list(fewest.items()):
            supply = min(gpu_count, gpus + free_gpus[root]), min(nic_count, nics + free_nics[root])
            if supply not in fewest or len(others) + 1 < len(fewest[supply]):
                fewest[supply] = (*others, root)
    return fewest.get((gpu_count, nic_count), tuple(reversed(roots)))[: min(gpu_count, nic_count)]
