"""Choose the process from which each metric of an attempt is kept: the one with the lowest rank that reports it.

In a pipeline-parallel job, rank 0 may report `memory_gb`, and rank 3 both `memory_gb` and `loss`. The attempt then has
the memory of rank 0 and the loss of rank 3.

The services of a gang come after all other replicas, because `SERVICE_OFFSET` is added to their ranks.
"""

from collections.abc import Callable

SERVICE_OFFSET = 1 << 30
Source = tuple[int, int]  # a replica's rank, and the local rank of a process in it


class MetricSources:
    """The source of up to `names_count` metrics. Beyond that number, the metrics of lower sources take precedence.

    `on_replaced` is called with the name of a metric whose points so far no longer count.
    """

    def __init__(self, names_count: int, on_replaced: Callable[[str], None] = lambda name: None) -> None:
        self.by_name: dict[str, Source] = {}
        self.has_more_names = False
        self._names_count = names_count
        self._on_replaced = on_replaced
        self._highest: Source | None = None  # the highest source in `by_name`, if it is known

    def accepts(self, name: str, source: Source) -> bool:
        """Note that `source` has reported the metric `name`, and return whether its points count."""
        current = self.by_name.get(name)
        if current is not None and current <= source:
            return current == source
        if current is not None:
            self._on_replaced(name)
        elif len(self.by_name) >= self._names_count:
            self.has_more_names = True
            self._highest = self._highest or max(self.by_name.values(), default=source)
            if self._highest <= source:
                return False
            replaced = next(other for other in reversed(self.by_name) if self.by_name[other] == self._highest)
            del self.by_name[replaced]
            self._on_replaced(replaced)
        self.by_name[name], self._highest = source, None
        return True
