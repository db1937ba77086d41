"""Describe when a finished workflow is deleted, and how to keep it."""

from ffd.core.pages import WorkflowPage
from ffd.display import terminal


def expiry_text(page: WorkflowPage, ffd: str = "ffd") -> str:
    """Say when a workflow will be deleted and how to keep it, or return "" if it does not expire.

    The text suggests a command such as `ffd set train.3 ttl=never`. The argument `ffd` replaces its first word.
    """
    if not page.expires_at_ms:
        return ""
    date = terminal.timestamp(page.expires_at_ms)
    outcome = f"{page.handle} will be deleted with its files on {date}"
    if page.will_be_archived:
        outcome = f"the files of {page.handle} will be deleted on {date}, and its history archived"
    return f"{outcome}; to keep it: {ffd} set {page.handle} ttl=never"


def print_expiry(page: WorkflowPage, ffd: str = "ffd") -> None:
    if text := expiry_text(page, ffd):
        terminal.say(terminal.cell(text))
