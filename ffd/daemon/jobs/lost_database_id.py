"""Find the cold logs of a database that was restored from a backup without their ID (the record `logs/database`).

Cold logs are stored under a random ID of their database. `log_shipper` calls this before it chooses a new one.
"""

from collections.abc import Awaitable, Callable

from ffd.core.model import Listing
from ffd.plugins.interfaces.cold_logs import ColdLogStore

SAMPLE_COUNT = 1_000  # the oldest workflows under each ID that are compared
CLOCK_SKEW_MS = 60_000


async def find_database_id(cold: ColdLogStore, listing_of: Callable[[int], Awaitable[Listing | None]]) -> str:
    """Return the only ID with a log that was written while this database's workflow of that number ran, or "".

    Another database can have such a log too, so call this only if this daemon's disk shows that logs were shipped.
    """
    if not hasattr(cold, "list_databases") or not hasattr(cold, "last_writes"):
        return ""
    found = []
    for database in await cold.list_databases():
        for workflow, at_ms in sorted((await cold.last_writes(database)).items())[:SAMPLE_COUNT]:
            if (listing := await listing_of(workflow)) and _ran_at(listing, at_ms):
                found.append(database)
                break
    return found[0] if len(found) == 1 else ""


def _ran_at(listing: Listing, at_ms: int) -> bool:
    return listing.accepted_at_ms <= at_ms and (listing.live or at_ms <= listing.ended_at_ms + CLOCK_SKEW_MS)
