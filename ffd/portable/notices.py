"""Print ffd's own messages in a task's log."""

import sys


def notice(message: str) -> None:
    """Print a one-line message to stderr. Ignore write errors, so that a closed stderr cannot fail the task."""
    try:
        sys.stderr.write(f"ffd: {clean(message)}\n")
        sys.stderr.flush()
    except (OSError, ValueError, AttributeError):
        return


def clean(text: str) -> str:
    """Escape non-printable characters, such as line breaks and terminal control codes."""
    if text.isprintable():
        return text
    return "".join(ch if ch.isprintable() else ch.encode("unicode_escape").decode("ascii") for ch in text)
