"""The table that divides the whole cluster's GPU-hours by their use, which `ffd usage` and `ffd simulate` print."""

from collections.abc import Mapping
from functools import partial

from ffd.cli import output
from ffd.cli.output import Column
from ffd.core.page_types.usage_parts import UsagePart, listed_parts
from ffd.core.pages import ClusterUsage
from ffd.display import terminal


def cluster_usage_table(by_title: Mapping[str, ClusterUsage]) -> str:
    """Format one row for each `UsagePart`. Each entry of `by_title` gets a column of hours and one of shares."""
    columns = [Column("WHOLE CLUSTER", lambda part: part.title)]
    for title, usage in by_title.items():
        columns.append(Column(terminal.cell(title), partial(UsagePart.hours_text, usage=usage), right=True))
        columns.append(Column("SHARE", partial(UsagePart.share_text, usage=usage), right=True))
    return output.table(listed_parts(*by_title.values()), columns, is_whole=True)
