"""Lay out the answer of `ffd why`, for both the command and the dashboard.

Callers must escape control characters in the results before printing them.
"""

from __future__ import annotations

import re

from ffd._view import formatting, refs
from ffd.core.pages import AnswerPage, Explain

_STATE_WORD = re.compile(
    r"(?<= )(queued|waiting|launching|running|stopping|suspended|failing|failed|succeeded|cancelled|skipped)\b"
)


def answer_of(page: Explain) -> AnswerPage:
    """Return the daemon's answer. An older daemon sends none, so build one from its headline and hints."""
    if page.answer is not None:
        return page.answer
    summary, *details = "".join(formatting.headline(page)).split("; ")
    details += [f"{group.task or 'other tasks'}: {group.detail}" for group in page.groups]
    log = formatting.log_ref(refs.parse(page.subject), page.cause) if page.cause else ""
    return AnswerPage(
        state=page.state,
        summary=summary,
        actions=(*page.hints[: len(page.what_ifs)], *([f"read the full log: ffd logs {log}"] if log else [])),
        details=(*details, *page.hints[len(page.what_ifs) :]),
        tail=page.cause.tail if page.cause else "",
    )


def split_summary(answer: AnswerPage) -> tuple[str, str, str]:
    """Split the first sentence around its state word, e.g. `queued`, so that the caller can color that word."""
    word = _STATE_WORD.search(answer.summary)
    if word is None:
        return answer.summary, "", ""
    return answer.summary[: word.start()], word[0], answer.summary[word.end() :]
