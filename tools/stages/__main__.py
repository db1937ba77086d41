"""Run a plan from plans.py and print its summary. `./dev test`, `./dev test-full` and `.ci/run` call this."""

import argparse
import hashlib
import os
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from tools.stages import plans
from tools.stages.progress import StageProgress
from tools.stages.results import MAX_FLAKY, Result, count_flaky, list_failures, summarize
from tools.stages.runner import NESTED_PROGRESS, NESTED_RESULTS, Runner, Stage
from tools.steps import REPOSITORY, USER_CACHE

REPORTS = USER_CACHE / "ffd-tests/flaky"
PROGRESS = USER_CACHE / "ffd-tests/progress"


def main(argv: Sequence[str]) -> int:
    arguments, stages = parse_arguments(argv)
    if arguments.plan == "test":  # It is continued only as a stage of CI.
        with tempfile.TemporaryDirectory(prefix="ffd-progress-") as directory:
            return run_remaining(stages, Path(os.environ.pop(NESTED_PROGRESS, directory)))

    selection = hashlib.sha256(repr([str(REPOSITORY), *sorted(arguments.paths)]).encode()).hexdigest()[:12]
    directory = PROGRESS / f"{arguments.plan}-{selection}"
    progress = {stage.name: StageProgress(directory / stage.name) for stage in stages}
    if arguments.status:
        print_progress(progress)
        return 0

    # The whole of `test-full` takes hours, so only --restart discards an unfinished run.
    continues_by_default = arguments.plan == "full" and not arguments.paths
    is_unfinished = not all(stage.result() for stage in progress.values())
    if arguments.failed or (continues_by_default and is_unfinished and not arguments.restart):
        print_progress(progress)
    else:
        for name in arguments.names or progress:
            progress[name].clear()
    try:
        code = run_remaining(plans.select(stages, arguments.names or list(progress)), directory)
    except KeyboardInterrupt:
        print_progress(progress)
        code = 130
    if code:
        print(f"To run only what has not passed, repeat the command{'' if continues_by_default else ' with --failed'}.")
    return code


def run_remaining(stages: Sequence[Stage], directory: Path) -> int:
    """Run what the progress in `directory` lacks, and the builds that this needs. Return the exit code."""
    earlier_reports = sorted(REPORTS.glob("*.txt"))
    nested, start_s = os.environ.pop(NESTED_RESULTS, None), time.monotonic()
    progress = {stage.name: StageProgress(directory / stage.name) for stage in stages}
    done = {name: result for name, stage in progress.items() if (result := stage.result())}
    is_continued = bool(done) or any(stage.passed_tests() for stage in progress.values())
    remaining = plans.select(stages, [stage.name for stage in stages if must_run(stage, done)])
    results = Runner(REPORTS, directory).run(remaining)
    all_results = done | results
    has_failed = bool(list_failures(all_results))
    if count_flaky(all_results) > MAX_FLAKY:
        for name, result in all_results.items():
            if result.flaky:
                StageProgress(directory / name).forget(result.flaky)
    if nested:
        Path(nested).write_bytes(msgspec.json.encode(results))
        return int(has_failed)
    if is_continued:
        print_progress(progress)
    print(summarize(all_results, earlier_reports))
    passed_count = sum(result.passed_count for result in results.values())
    minutes = (time.monotonic() - start_s) / 60
    others = ", besides those of earlier runs" if is_continued else ""
    print(f"{'FAILED' if has_failed else 'OK'}: {passed_count} tests passed in {minutes:.1f} minutes{others}")
    return int(has_failed)


def must_run(stage: Stage, done: dict[str, Result]) -> bool:
    """Return whether a run includes a stage. It retries what could not be installed, and the tests that lacked it."""
    if stage.always_runs or stage.name not in done:
        return True
    skipped = {name for name, result in done.items() if result.is_skipped}
    return bool(done[stage.name].skips) and not skipped.isdisjoint([stage.name, *stage.after])


def print_progress(progress: dict[str, StageProgress]) -> None:
    print("\n== Progress")
    for name, stage in progress.items():
        print(f"{name:12}{stage.describe()}", flush=True)


def parse_arguments(argv: Sequence[str]) -> tuple[argparse.Namespace, list[Stage]]:
    """Return the arguments, and all stages of the plan that they name."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.set_defaults(names=[], paths=[], all=False)
    commands = parser.add_subparsers(dest="plan", required=True)
    commands.add_parser("test").add_argument("--all", action="store_true", help="also run the costly fast tests")
    ci = commands.add_parser("ci", prog=".ci/run")
    notes = "Without paths, an unfinished run is continued. As root, this installs system packages."
    full = commands.add_parser("full", prog="./dev test-full", epilog=notes)
    only = "run only this stage and those that it waits for: "
    ci.add_argument("names", nargs="*", metavar="STAGE", help=only + ", ".join(stage.name for stage in plans.CI))
    full.add_argument("paths", nargs="*", metavar="PATH", help="run only the tests in this file or directory")
    names = ", ".join(stage.name for stage in plans.full([]))
    full.add_argument("--stage", dest="names", action="append", default=[], metavar="STAGE", help=only + names)
    for command in (ci, full):
        modes = command.add_mutually_exclusive_group()
        modes.add_argument("--failed", action="store_true", help="continue with what failed or was not reached")
        modes.add_argument("--status", action="store_true", help="show what is left and what passed, and run nothing")
        if command is full:
            modes.add_argument("--restart", action="store_true", help="discard the progress, and draw new seeds")
    arguments = parser.parse_args(argv)
    if missing := [path for path in arguments.paths if not Path(path.partition("::")[0]).exists()]:
        full.error(f"{missing[0]} does not exist; give a path relative to the repository")
    test = plans.TEST_ALL if arguments.all else plans.TEST
    stages = {"test": test, "ci": plans.CI, "full": plans.full(arguments.paths)}[arguments.plan]
    known = [stage.name for stage in stages]
    if unknown := [name for name in arguments.names if name not in known]:
        commands.choices[arguments.plan].error(f"unknown stage '{unknown[0]}'; choose from {', '.join(known)}")
    return arguments, stages


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
