"""Show which code and parameters each attempt ran, for `ffd describe`."""

from itertools import groupby
from operator import itemgetter

from ffd.cli import output
from ffd.core.pages import ItemPage
from ffd.display import details

DIGEST_CHARS = 12


def versions_section(page: ItemPage) -> str:
    """Return a table of the code and params that the attempts used, or "" if they had neither.

    Consecutive attempts with the same values share a row.
    """
    versions, params = {}, ""
    for attempt in page.attempts:
        params = params if attempt.params is None else details.pairs(attempt.params)
        commit, dash, dirty = attempt.code_commit.partition("-")
        versions[attempt.attempt] = (attempt.code[:DIGEST_CHARS], commit[:DIGEST_CHARS] + dash + dirty, params)
    if not any(map(any, versions.values())):
        return ""
    rows = []
    for version, numbers in groupby(versions, versions.__getitem__):
        first, *later = numbers
        rows.append((f"{first}-{later[-1]}" if later else str(first), *version))
    titles = enumerate(("ATTEMPTS", "CODE", "COMMIT", "PARAMS"))
    columns = [output.Column(title, itemgetter(index)) for index, title in titles if any(row[index] for row in rows)]
    return f"\nCode and parameters\n{output.table(rows, columns, '  ')}"
