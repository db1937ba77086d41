"""Build and print the result rows of the scheduler benchmarks."""

from collections.abc import Iterable

Row = tuple[str, str, str, str]  # (label, target, measured value, result)


def at_most(label: str, value: float, target: float, unit: str = "s", note: str = "") -> Row:
    """Build a result row for a value that must not exceed `target`. `note` is appended to the result."""
    outcome = "met" if value <= target else f"MISSED by {value / target - 1:.1%}"
    return label, f"<= {target:,.1f} {unit}", f"{value:,.1f} {unit}", f"{outcome}{'; ' + note if note else ''}"


def at_least(label: str, value: float, target: float, unit: str = "", note: str = "") -> Row:
    outcome = "met" if value >= target else f"MISSED by {1 - value / target:.1%}"
    return (
        label,
        f">= {target:,.1f} {unit}".rstrip(),
        f"{value:,.1f} {unit}".rstrip(),
        f"{outcome}{'; ' + note if note else ''}",
    )


def within(label: str, value: float, expected: float, tolerance: float, unit: str = "s", note: str = "") -> Row:
    """Build a result row for a value that must match `expected` within a relative `tolerance`."""
    deviation = value / expected - 1
    outcome = "met" if abs(deviation) <= tolerance else "MISSED"
    measured = f"{value:,.1f} {unit}"
    return (
        label,
        f"{expected:,.1f} {unit} +- {tolerance:.1%}",
        measured,
        f"{outcome} ({deviation:+.3%}){'; ' + note if note else ''}",
    )


def expect_zero(label: str, count: int, note: str = "") -> Row:
    return label, "0", f"{count:,}", f"{'met' if count == 0 else 'MISSED'}{'; ' + note if note else ''}"


def info_row(label: str, measured: str, note: str = "") -> Row:
    """Build a result row for a measurement that has no target."""
    return label, "", measured, note


def show(rows: Iterable[Row], widths: tuple[int, int, int] = (58, 22, 22)) -> None:
    """Print each row as soon as it is available, because some take minutes to compute."""
    for row in rows:
        cells = [cell.ljust(width) for cell, width in zip(row, widths, strict=False)]
        print("  ".join([*cells, row[3]]).rstrip(), flush=True)
