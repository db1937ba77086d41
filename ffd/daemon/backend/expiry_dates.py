"""Add the date on which a workflow expires to its status."""

from msgspec.structs import replace

from ffd.core.model import Listing
from ffd.core.pages import WorkflowPage
from ffd.daemon.loaded_term import LoadedTerm


def with_expiry(term: LoadedTerm, page: WorkflowPage, listing: Listing | None) -> WorkflowPage:
    if listing is None or listing.live or not page.ended_at_ms:  # it was deleted or retried between the two reads
        return page
    if expires_at_ms := term.cleanup.periods.expires_at_ms(listing):
        return replace(page, expires_at_ms=expires_at_ms, will_be_archived=term.archive is not None)
    return page
