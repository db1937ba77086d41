"""Lay out the answer of `ffd why`, for both the command and the dashboard.

Callers must escape control characters in the results before printing them.
"""

import re

from ffd.core.pages import AnswerPage, Explain

_STATE_WORD = re.compile(
    r"(?<= )(queued|waiting|launching|running|stopping|suspended|failing|failed|succeeded|cancelled|skipped)\b"
)


def answer_of(page: Explain) -> AnswerPage:
    """Return the answer that the daemon adds to each explanation that it sends."""
    assert page.answer is not None
    return page.answer


def split_summary(answer: AnswerPage) -> tuple[str, str, str]:
    """Split the first sentence around its state word, e.g. `queued`, so that the caller can color that word."""
    word = _STATE_WORD.search(answer.summary)
    if word is None:
        return answer.summary, "", ""
    return answer.summary[: word.start()], word[0], answer.summary[word.end() :]
