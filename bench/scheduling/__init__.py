"""Eight scheduler benchmarks that run ffd's core on a virtual clock.

    ./dev bench scheduling          run all eight
    ./dev bench scheduling 3 4      run only benchmarks 3 and 4
    ./dev bench scheduling 4:72     run benchmark 4 for one cluster size (or 4:any for the default topology)

Each module describes its method. `bench.convert` makes the input files from public traces.
"""

import importlib
import sys

from bench import data
from bench.scheduling.rows import show

BENCHMARKS = {
    "1": "openb",
    "2": "openb",
    "3": "gangs",
    "4": "backfill",
    "5": "sharing",
    "6": "dag",
    "7": "kueue",
    "8": "scale",
}
DATASETS = {
    "openb": data.OPENB,
    "gangs": data.PHILLY,
    "backfill": data.PHILLY,
    "sharing": data.PHILLY,
    "dag": data.WFINSTANCES,
    "kueue": data.KUEUE,
}


def main(*selected: str) -> None:
    """Run the benchmarks with the given numbers, or all of them by default, and print the results."""
    cases = [number.partition(":")[2] for number in selected if number.startswith("4:")]
    selected = tuple("4" if number.startswith("4:") else number for number in selected)
    unknown = [number for number in selected if number not in BENCHMARKS]
    if unknown:
        print(f"unknown benchmark {', '.join(unknown)}; choose from: {', '.join(BENCHMARKS)}", file=sys.stderr)
    show([("benchmark", "target", "measured", "result")])
    for name in dict.fromkeys(BENCHMARKS[number] for number in selected or BENCHMARKS if number in BENCHMARKS):
        if name in DATASETS and (message := DATASETS[name].explain_missing()):
            print(f"{name} {message}")
            continue
        module = importlib.import_module(f"bench.scheduling.{name}")
        show(module.run(*cases) if name == "backfill" else module.run())
