"""The HTTP route that gives the web pages the ranking that `ffd describe` prints."""

import anyio.to_thread

from ffd.api.access import Access
from ffd.api.http import schemas
from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.limits import page_size
from ffd.core.pages import ItemPage, WorkflowPage
from ffd.errors import Refusal
from ffd.protocol.ranking.trials import Ranking, rank

MAX_RANKED_TRIALS = 1_000  # An open page asks every few seconds, and each request reads the run's event log.


async def read_ranking(call: Call) -> Ranking:
    run = await call.access.workflow(call.path["id"], call.query.project)
    trials = await read_trials(call.access, run, call.path["task"], history=True)
    return await anyio.to_thread.run_sync(rank, call.path["task"], trials, run.labels)


async def read_trials(access: Access, run: WorkflowPage, task: str, history: bool) -> list[ItemPage]:
    """Read all items of a task. Raise `Refusal` if they are too many to rank."""
    ref = str(run.id)
    if await access.items(ref, "", task, MAX_RANKED_TRIALS - 1, 1):
        message = f"{run.handle}/{task} has more than {MAX_RANKED_TRIALS:,} trials"
        raise Refusal(message, field="task", hint=f"rank them with `ffd describe {run.handle}`")
    size = page_size(MAX_RANKED_TRIALS, access.limits)
    trials: list[ItemPage] = []
    for first in range(0, MAX_RANKED_TRIALS, size):
        trials += await access.items(ref, "", task, first - 1, size, history)
        if len(trials) < first + size:
            break
    return trials


RANKING_ROUTE = Route(
    "GET", PREFIX + "/workflows/{id}/tasks/{task}/ranking", "items", "Rank a sweep of up to 1,000 trials",
    read_ranking, Ranking, schemas.Scope,
)  # fmt: skip
