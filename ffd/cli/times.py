"""Parse and format points in time for the command line."""

from datetime import datetime

import click

from ffd.cli.session import DurationType
from ffd.display import terminal


class TimeType(click.ParamType[int]):
    """A click parameter type that converts an ISO 8601 time or a duration to milliseconds since the Unix epoch.

    A time without an offset is local. A duration counts back from now if `sign` is -1, and forward if it is 1.
    """

    name = "TIME"

    def __init__(self, sign: int) -> None:
        self.sign = sign

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            if "-" in value:
                return max(0, round(datetime.fromisoformat(value).timestamp() * 1000))
            if not value.isdecimal():  # a bare number could be a year, a date or a Unix time
                return max(0, terminal.now_ms() + self.sign * DurationType().convert(value, param, ctx))
        except ValueError, OverflowError, click.BadParameter:
            pass
        raise click.BadParameter(f'"{value}": expected a duration such as 2h, or a time such as 2030-01-31T08:00')


def local_time(at_ms: int) -> str:
    """Format a Unix time in the local time zone, e.g. `2030-01-31 08:00 CET`."""
    return f"{datetime.fromtimestamp(at_ms / 1000).astimezone():%Y-%m-%d %H:%M %Z}"
