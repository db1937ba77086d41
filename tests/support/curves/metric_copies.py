"""The metrics of some items, and the names that are hidden."""

CASES = [
    ([{"a/top5": 1, "Env-v1/PPO_1/a/top5": 1}], ["Env-v1/PPO_1/a/top5"]),
    ([{"val/a": 1, "val/run1/a": 1}, {"val/a": 2, "val/run2/a": 2}], ["val/run1/a", "val/run2/a"]),
    ([{"a": 2, "fold_1/a": 1, "fold_2/a": 2}], []),
    ([{"a": 1, "layer1/a": 1}, {"a": 1, "layer1/a": 2}], []),
    ([{"a": 1, "val/a": 1, "fold_1/b": 1}], []),
]
