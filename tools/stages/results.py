"""The results of a run's stages, and their summary."""

import tomllib
from collections import Counter
from pathlib import Path

from msgspec import Struct

MAX_FLAKY = 3
SLOWEST_COUNT = 20
FINAL_CHECK_FAILED = "a final check failed, such as the one for leftover processes"
UNEXPLAINED = Path(__file__).resolve().parents[2] / "tests/flaky.toml"


class Failure(Struct):
    may_rerun: bool
    traceback: str = ""
    logs: str = ""


class Result(Struct):
    """The result of one stage. The dictionaries are keyed by test ID."""

    commit: str = ""
    elapsed_s: float = 0
    passed_count: int = 0
    durations_s: dict[str, float] = {}
    failures: dict[str, Failure] = {}
    flaky: dict[str, str] = {}  # the path of the report of each test that failed and then passed its reruns
    errors: list[str] = []  # failures that belong to no single test, which no rerun can clear
    skips: list[str] = []  # the reason for each skipped test, or for skipping the stage
    is_skipped: bool = False

    @property
    def status(self) -> str:
        if self.errors or self.failures:
            return "FAILED"
        return "skipped" if self.is_skipped else "FLAKY" if self.flaky else "passed"


def count_flaky(results: dict[str, Result]) -> int:
    return sum(len(result.flaky) for result in results.values())


def list_failures(results: dict[str, Result]) -> list[str]:
    """Return a line for each reason why the run fails."""
    lines = []
    for stage, result in results.items():
        lines += [f"FAILED {stage}: {error}" for error in dict.fromkeys(result.errors)]
        for test, failure in result.failures.items():
            message = next((line[:200] for line in failure.traceback.splitlines() if line.startswith("E  ")), "")
            lines.append(f"FAILED {stage}: {test}\n    {message}".rstrip())
    if (count := count_flaky(results)) > MAX_FLAKY:
        lines.append(f"FAILED: {count} tests were flaky, and the limit is {MAX_FLAKY}")
    return lines


def summarize(results: dict[str, Result], earlier_reports: list[Path]) -> str:
    """Format the summary. The long reports come first, so that the end of the output has the failures."""
    flaky = [(test, Path(path)) for result in results.values() for test, path in result.flaky.items()]
    durations = [(seconds, test) for result in results.values() for test, seconds in result.durations_s.items()]
    skips = Counter(" ".join(reason.split()) for result in results.values() for reason in result.skips)
    earlier = {path: path.read_text() for path in earlier_reports if path.exists()}
    sections = {
        "Reports from earlier runs": list(earlier.values()),
        "Reports from this run": [path.read_text() for _, path in flaky if path.exists() and path not in earlier],
        "Slowest tests": [f"{s:7.1f} s  {test}" for s, test in sorted(durations, reverse=True)[:SLOWEST_COUNT]],
        "Stages": [
            f"{result.elapsed_s:7.0f} s  {result.status:8}{stage}"
            + (f" ({result.passed_count} passed, {len(result.skips)} skipped)" if result.durations_s else "")
            for stage, result in results.items()
        ],
        "Skipped, or could not be installed": [f"{count:7} x  {reason}" for reason, count in sorted(skips.items())],
        "Unexplained in tests/flaky.toml (these block a release)": list(tomllib.loads(UNEXPLAINED.read_text())),
        "Flaky in earlier runs (delete a report once it is explained)": [
            text.partition("\n")[0] + f"\n    {path}" for path, text in earlier.items()
        ],
        "Flaky in this run (a product bug until explained)": [f"FLAKY {test}\n    {path}" for test, path in flaky],
        "Failures": list_failures(results),
    }
    return "".join(f"\n== {title}\n" + "\n".join(lines) + "\n" for title, lines in sections.items() if lines)
