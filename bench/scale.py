"""Measure scheduler speed with 10,000 nodes and 1,000 projects. See `bench.scheduling.scale`."""

from bench.scheduling.rows import show
from bench.scheduling.scale import run


def main() -> None:
    show(run())
