"""Format and print benchmark results."""


def show(rows: list[tuple[str, str, str]]) -> None:
    """Print (label, value, remark) rows in aligned columns."""
    label_width = max(len(row[0]) for row in rows)
    value_width = max(len(row[1]) for row in rows)
    for label, value, remark in rows:
        print(f"{label:<{label_width}}  {value:>{value_width}}  {remark}".rstrip(), flush=True)


def verdict(value: float, target: float, stretch: float | None = None, *, less: bool = False) -> str:
    """Describe whether `value` meets the target and the stretch goal. Set `less` if lower values are better."""
    met_stretch = stretch is not None and (value <= stretch if less else value >= stretch)
    met_target = value <= target if less else value >= target
    outcome = "meets stretch goal" if met_stretch else "meets target" if met_target else "MISSED"
    sign = "<=" if less else ">="
    return f"{outcome} (target {sign} {target:g}{'' if stretch is None else f', stretch goal {stretch:g}'})"
