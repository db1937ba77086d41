"""Run a plan from plans.py and print its summary. `./dev test`, `./dev test-full` and `.ci/run` call this."""

from __future__ import annotations

import argparse
import os
import sys
import time
from pathlib import Path

import msgspec

from tools.stages import plans
from tools.stages.results import list_failures, summarize
from tools.stages.runner import NESTED_RESULTS, Runner, Stage
from tools.steps import USER_CACHE

REPORTS = USER_CACHE / "ffd-tests/flaky"


def main() -> int:
    stages, earlier_reports = choose_stages(), sorted(REPORTS.glob("*.txt"))
    nested, start_s = os.environ.pop(NESTED_RESULTS, None), time.monotonic()
    results = Runner(REPORTS).run(stages)
    has_failed = bool(list_failures(results))
    if nested:
        Path(nested).write_bytes(msgspec.json.encode(results))
        return int(has_failed)
    print(summarize(results, earlier_reports))
    passed_count = sum(result.passed_count for result in results.values())
    minutes = (time.monotonic() - start_s) / 60
    print(f"{'FAILED' if has_failed else 'OK'}: {passed_count} tests passed in {minutes:.1f} minutes")
    return int(has_failed)


def choose_stages() -> list[Stage]:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="plan", required=True)
    commands.add_parser("test").set_defaults(names=[])
    ci = commands.add_parser("ci", prog=".ci/run")
    full = commands.add_parser("full", prog="./dev test-full")
    only = "run only this stage and those that it waits for: "
    ci.add_argument("names", nargs="*", metavar="STAGE", help=only + ", ".join(stage.name for stage in plans.CI))
    full.add_argument("paths", nargs="*", metavar="PATH", help="run only the tests in this file or directory")
    names = ", ".join(stage.name for stage in plans.full([]))
    full.add_argument("--stage", dest="names", action="append", default=[], metavar="STAGE", help=only + names)
    arguments = parser.parse_args()
    paths = vars(arguments).get("paths", [])
    if missing := [path for path in paths if not Path(path.partition("::")[0]).exists()]:
        full.error(f"{missing[0]} does not exist; give a path relative to the repository")
    stages = {"test": plans.TEST, "ci": plans.CI, "full": plans.full(paths)}[arguments.plan]
    known = [stage.name for stage in stages]
    if unknown := [name for name in arguments.names if name not in known]:
        commands.choices[arguments.plan].error(f"unknown stage '{unknown[0]}'; choose from {', '.join(known)}")
    return plans.select(stages, arguments.names or known)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
