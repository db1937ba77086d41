"""Compute an answer once for all pollers that may read the same projects.

A request opts in with `Prefer: shared`. Suppose that Alice and Bob may read `lab`, and Carol may read `ops`:

    time    caller   answer
    0.0 s   Alice    computed
    0.5 s   Bob      Alice's
    0.6 s   Carol    computed
    2.1 s   Bob      computed, because Alice's is older than `MAX_AGE_S`

Share only an answer that depends on nothing of its caller but the readable projects. Each request is still
authenticated and authorized. Live views (`live_pages`) share their rows by the same key.
"""

from collections.abc import Awaitable, Callable, Hashable
from typing import Any

import anyio

from ffd.api.auth.request_context import RequestContext

MAX_AGE_S = 2.0
MAX_ANSWERS_COUNT = 256  # beyond this, the oldest answer is dropped early


class _Answer:
    """One answer. Its `value` is None until a caller has computed it, and the other callers wait at the `lock`."""

    def __init__(self, expires_at_s: float) -> None:
        self.expires_at_s = expires_at_s
        self.value: Any = None
        self.lock = anyio.Lock()


class SharedAnswers:
    """The answers of the last `MAX_AGE_S` seconds, by their question and by the projects that their callers see."""

    def __init__(self) -> None:
        self._answers: dict[tuple[Hashable, tuple[str, ...]], _Answer] = {}  # oldest first

    async def get[T](self, caller: RequestContext, question: Hashable, compute: Callable[[], Awaitable[T]]) -> T:
        """Return a recent answer to `question`, or else call `compute`. An error is not shared."""
        now_s, key = anyio.current_time(), (question, caller.visible_scopes)
        self._drop_old(now_s)
        answer = self._answers.setdefault(key, _Answer(now_s + MAX_AGE_S))
        async with answer.lock:
            if answer.value is None:
                answer.value = await compute()
        value: T = answer.value
        return value

    def _drop_old(self, now_s: float) -> None:
        while self._answers:
            key, oldest = next(iter(self._answers.items()))
            if oldest.expires_at_s > now_s and len(self._answers) < MAX_ANSWERS_COUNT:
                return
            del self._answers[key]
