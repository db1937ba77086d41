"""Turn a metric's name into an output's name, and find the metrics that only repeat another, so that views omit them.

The points in a numbered TensorBoard directory are reported twice, as `PPO_1/reward` and as `reward`. The first is
redundant unless another directory, such as `PPO_2`, also feeds `reward`.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ffd.protocol.series_shapes import Series

MAX_DIRECTORIES = 8  # A name with more is never redundant, which bounds the search.
NOT_METRICS = ("step", "total")


def output_name(metric: str) -> str:
    """Return the name of the output that takes a metric's value, such as `loss_test` for `Loss/test`."""
    return re.sub(r"[^a-z0-9_]", "_", metric.lower())


def distinct_metrics(items: Iterable[Mapping[str, object]]) -> list[str]:
    """Return the names of the metrics that are worth showing. `items` has one {metric name: value} per item.

    Omit a metric that only repeats another one, in every item that reports it. For example,
    `[{"PPO_1/reward": 3, "reward": 3}]` gives `["reward"]`.
    """
    names = []
    for values in items:
        sources: dict[str, list[str]] = {}
        for name in values:
            for plain in set(_plain_names(name)):
                if plain != name and plain in values:
                    sources.setdefault(plain, []).append(name)
        copies = {found[0] for plain, found in sources.items() if len(found) == 1 and values[found[0]] == values[plain]}
        names += [name for name in values if name not in copies]
    return list(dict.fromkeys(names))


def redundant_metrics(items: Sequence[Mapping[str, object]]) -> list[str]:
    """Return the names that `distinct_metrics` omits."""
    return sorted({name for values in items for name in values} - set(distinct_metrics(items)))


def may_have_redundant(names: Iterable[str]) -> bool:
    """Return whether any of these metrics could repeat another one, so that their values are worth comparing."""
    known = set(names)
    return any(plain != name and plain in known for name in known for plain in _plain_names(name))


def distinct_curves(curves: Iterable[Series]) -> list[str]:
    items: dict[tuple[str, str, int], dict[str, object]] = {}
    for curve in curves:
        values = items.setdefault((curve.workflow, curve.task, curve.item), {})
        values[curve.name] = repr((curve.steps, curve.values))  # As text, NaN equals NaN.
    return distinct_metrics(items.values())


def _plain_names(name: str) -> Iterator[str]:
    """Yield `name` and each variant that omits directories with a digit, such as `reward` for `PPO_1/reward`."""
    directory, slash, rest = name.partition("/")
    if not slash or name.count("/") > MAX_DIRECTORIES:
        yield name
        return
    for plain in _plain_names(rest):
        yield f"{directory}/{plain}"
        if re.search(r"\d", directory):
            yield plain
