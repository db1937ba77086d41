"""A pytest plugin for `--effort`, which sets how many examples and seeds the randomized tests try.

| Effort  | `examples(100)` | `seeds(range(8), fresh=50)`       |
|---------|-----------------|-----------------------------------|
| `quick` | 10 fixed ones   | 0                                 |
| `ci`    | 100 fixed ones  | 0 to 7                            |
| `full`  | 300 new ones    | 0 to 7, and 50 from a random base |

A test that depends on the effort needs the marker `scaled`, or only its quick form would ever run. Tests that use
`@given` or `@each_seed` get it automatically. To repeat the seeds of a full run, set FFD_TEST_SEED to the base that it
printed.
"""

import os
import random
from collections.abc import Sequence

import pytest
from hypothesis import HealthCheck, settings

LEVELS = ("quick", "ci", "full")
SEED_VARIABLE = "FFD_TEST_SEED"
level = "quick"


def amount(quick: int, ci: int, full: int) -> int:
    """Return the argument for this run's effort."""
    return (quick, ci, full)[LEVELS.index(level)]


def examples(ci: int) -> int:
    """Return `max_examples` for a property of which CI tries `ci` examples."""
    return amount(min(10, ci), ci, 3 * ci)


def seeds(fixed: Sequence[int], *, fresh: int, quick: int = 1) -> list[int]:
    """Return the first `quick` of the fixed seeds, all of them, or all and `fresh` more, depending on the effort."""
    if level == "full":
        base = int(os.environ[SEED_VARIABLE])
        return [*fixed, *range(base, base + fresh)]
    return list(fixed[:quick] if level == "quick" else fixed)


def each_seed(fixed: Sequence[int], *, fresh: int) -> pytest.MarkDecorator:
    """Run a test once for each of `seeds`, which it receives as the argument `seed`."""
    cases = [pytest.param(seed, marks=pytest.mark.scaled) for seed in seeds(fixed, fresh=fresh)]
    return pytest.mark.parametrize("seed", cases)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--effort", choices=LEVELS, default="quick", help="how many examples and seeds to try")


def pytest_configure(config: pytest.Config) -> None:
    global level
    level = config.getoption("effort")
    if level == "full":  # The workers inherit the variable, so they all collect the same cases.
        os.environ.setdefault(SEED_VARIABLE, str(random.randrange(10**5, 10**8)))
    settings.register_profile(
        "ffd",
        settings.get_profile("default"),  # With $CI set, the active profile would not save and replay failing examples.
        max_examples=examples(100),
        derandomize=level != "full",
        print_blob=True,
        deadline=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("ffd")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if level == "full":
        terminalreporter.line(f"To repeat these seeds, set {SEED_VARIABLE}={os.environ[SEED_VARIABLE]}")
