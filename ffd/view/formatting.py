"""How pages are said in words: causes, counts, capacities. Whoever prints them sanitises, but for `cause_block`.

Called by the verbs that show things and by `progress`. Never here: colours, tables, what to fetch.
"""

from __future__ import annotations

import re
import shlex
import signal
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ffd.core.commands import NodesMarked
from ffd.core.model import RUNTIME_CAUSES, TERMINAL, Cause
from ffd.core.pages import (
    Explain,
    HoldPage,
    ItemPage,
    NodePage,
    RetryPage,
    RetryTaskPage,
    StopPage,
    TaskPage,
    WorkflowPage,
)
from ffd.core.spec import JOINT
from ffd.core.text import counted
from ffd.view import refs, terminal

ENDING = {"cancelled": "cancelling", "failed": "failing"}  # verdict -> what a workflow does until it has ended so
SHOWN_COUNT = 12  # names in a line
ACTIVE = ("running", "launching", "admitted", "stopping", "ended")  # items that hold resources
COUNT_ORDER = (
    "running", "launching", "admitted", "stopping", "backoff", "ready", "unapproved", "waiting",
    "failed", "cancelled", "skipped", "succeeded",
)  # fmt: skip


def shown(state: str) -> str:
    """The word for people of a task's or an item's state."""
    return "queued" if state == "ready" else state


def counts(of: Mapping[str, int]) -> str:
    """`2 running, 1 failed, 3 succeeded`: what is not zero, in a fixed order, unknown words last."""
    words = [*COUNT_ORDER, *sorted(set(of) - set(COUNT_ORDER))]
    return ", ".join(f"{of[word]} {shown(word)}" for word in words if of.get(word))


def succeeded(of: Mapping[str, int]) -> str:
    """`3/5`: how many of all succeeded."""
    return f"{of.get('succeeded', 0)}/{sum(of.values())}"


def settled(of: Mapping[str, int]) -> str:
    """`3/5`: how many of all are at their end."""
    return f"{sum(of.get(word, 0) for word in TERMINAL)}/{sum(of.values())}"


def marked(marked: NodesMarked, word: str) -> list[str]:
    """`n1 open`, or of one that somebody else has closed `n1 still cordoned in Kubernetes`: a line for each node."""
    closed = marked.closed
    return [f"{name} still {closed[name]}" if name in closed else f"{name} {word}" for name in marked.nodes]


def ended_how(cause: Cause) -> str:
    """`exit code 3 (oom)`, `killed by SIGKILL`, `timeout: ran longer than 1h`; nothing is said twice."""
    kind, message = cause.kind, cause.message
    if cause.signal:
        code = f"killed by {_signal(cause.signal) or f'signal {cause.signal}'}"
    elif cause.exit_code >= 0 and not _is_of_outputs(cause):
        code = f"exit code {cause.exit_code}"
    else:  # the kind is a word for `retry.causes`, or says nothing that the message does not
        is_told = not message or (kind in RUNTIME_CAUSES and kind != "error")
        return ": ".join(filter(None, (kind if is_told else "", message)))
    shells = _signal(cause.exit_code - 128)  # how a shell tells that its command was killed
    more = kind if kind != "error" else f"128 + {shells}" if shells else ""
    how = f"{code} ({more})" if more else code
    return f"{how}: {message}" if message not in ("", code) else how


def _is_of_outputs(cause: Cause) -> bool:
    """The program ended well, but for what it put out. An artifact is missing: 1 is the code of the shell around it."""
    is_lacking = cause.kind == "error" and cause.exit_code == 1 and cause.message not in ("", "exit code 1")
    return is_lacking or cause.kind == "output"


def _signal(number: int) -> str:
    """`SIGKILL`; "" for a number that is no signal."""
    try:
        return signal.Signals(number).name
    except ValueError:
        return ""


def cause_line(cause: Cause, task: TaskPage | None = None, own: bool = False) -> str:
    """One line: where it began and how. `task`, when known, tells whether item and rank are worth saying; `own`: the
    line stands beside its name, which is then not said again."""
    name = cause.task or (task.name if task else "")
    if (own and task is not None and name == task.name) or cause.message.startswith(name):
        name = ""
    fanout = task.fanout if task is not None else cause.item > 0
    where = [f"{name}[{cause.item}]" if fanout and cause.item >= 0 else name]
    if cause.attempt > 1:
        where.append(f"attempt {cause.attempt}")
    if cause.rank > 0 or (cause.rank == 0 and task is not None and task.replicas > 1):
        where.append(f"rank {cause.rank}")
    if cause.node:
        where.append(f"on {cause.node}")
    said = " ".join(filter(None, where))
    return f"{said}: {ended_how(cause)}" if said else ended_how(cause)


def cause_block(subject: refs.Target, cause: Cause, task: TaskPage | None = None, title: str = "cause") -> list[str]:
    """The cause as several safe lines: where and how, the last lines of its log, how to read all of it. `subject`: of
    whom it is the cause; it may lie in another task or item."""
    log = log_of(subject, cause, task)
    command = [terminal.cell(f"full log:  ffd logs {log}")] if log else []
    return [terminal.cell(f"{title}: {cause_line(cause, task)}"), *tail(cause), *command]


def tail(cause: Cause) -> list[str]:
    """The last lines of the first replica that failed, as safe lines."""
    return [f"  | {line}" for line in terminal.sanitise(cause.tail).splitlines()]


def log_of(subject: refs.Target, cause: Cause, task: TaskPage | None = None) -> str:
    """What to give to `ffd logs` for all that the failing replica wrote; "" when nothing ran. The attempt and the rank
    are named where there is more than one."""
    name = cause.task or subject.task
    if not name or not has_log(cause):
        return ""
    is_fanout = task.fanout if task is not None else cause.item > 0
    item = subject.item if cause.item < 0 else cause.item if is_fanout else -1
    attempt = cause.attempt if cause.attempt > 1 else 0
    rank = cause.rank if cause.rank > 0 or (cause.rank == 0 and task is not None and task.replicas > 1) else -1
    return quoted(refs.shown(subject.workflow, name, item, attempt, rank))


def headline(page: Explain) -> tuple[str, str, str]:
    """The answer in one sentence, with the state apart: `llm.42/train is `, `queued`, `: needs 8 GPUs. It is next in
    line.`
    """
    rest = page.headline[len(page.state) :] if page.headline.startswith(page.state) else f": {page.headline}"
    link = "" if page.state in TERMINAL else "is in " if page.state == "backoff" else "is "
    place = "next in line" if page.position == 1 else f"number {page.position} in line"
    is_queued = page.position and all(check.verdict != "fail" for check in page.checks)
    return f"{page.subject} {link}", shown(page.state), rest + (f". It is {place}." if is_queued else "")


def has_log(cause: Cause) -> bool:
    """Whether replicas were there, and may have written something that tells more."""
    return cause.rank >= 0 or cause.kind == "timeout"


def quoted(ref: str) -> str:
    """`ref` as a shell takes it: brackets and # mean something to it."""
    return shlex.quote(ref) if set(ref) & set("[]#*? '\"$&;()<>|\\`!") else ref


def took(started_at_ms: int, ended_at_ms: int, now_ms: int) -> str:
    """How long something has run, or ran; "" when it never started."""
    if not started_at_ms:
        return ""
    return terminal.duration((ended_at_ms or now_ms) - started_at_ms)


def state(word: str, verdict: str) -> str:
    """A workflow's state: `cancelling` or `failing` when that is settled, and tasks still stop, or run finally."""
    return ENDING.get(verdict, word) if word == "running" else word


def workflow(page: WorkflowPage) -> str:
    """A workflow's state. One that is under way, and of which nothing runs, is shown as waiting."""
    word = state(page.state, page.verdict)
    return "waiting" if word == "running" and page.counts and not any(map(page.counts.get, ACTIVE)) else word


def may_wait(page: WorkflowPage) -> bool:
    """Nothing of it runs, though it is under way: `why` knows more."""
    is_starting = page.state == "running" and page.counts.get("launching", 0) > 0 and not page.counts.get("running")
    return is_starting or workflow(page) == "waiting"


def short_reason(page: WorkflowPage, headline: str) -> str:
    """Of the answer to `why`: what it waits for; of one that was launched, what keeps it from starting."""
    first, _, more = headline.partition("; ")
    return first if workflow(page) == "waiting" else more


def ran(page: ItemPage, now_ms: int) -> str:
    """How long an item's attempt has run, or ran."""
    ran_ms = now_ms - page.since_at_ms if page.state == "running" else page.ran_ms
    return terminal.duration(ran_ms) if ran_ms else ""


def reused(page: TaskPage | ItemPage) -> str:
    """Whose earlier result it has: `etl.3/merge`, of a fan-out `etl.3/prepare[0] and 6 others`; "" = its own."""
    more = page.reused_count - 1 if isinstance(page, TaskPage) else 0
    return page.reused_from + (f" and {counted(more, 'other')}" if more > 0 else "")


def approved(page: TaskPage) -> str:
    """`by anna, 2026-08-01 12:00:00: the evaluation is fine`; "" when nobody did."""
    found = page.approval
    if found is None or not found.by:
        return ""
    return f"by {found.by}, {terminal.instant(found.at_ms)}" + (f": {found.reason}" if found.reason else "")


def beside(page: TaskPage | ItemPage) -> str:
    """What there is to say of how it succeeded."""
    return "; ".join(filter(None, (f"result of {reused(page)}" if page.reused_from else "", page.warning)))


def why_task(page: TaskPage) -> str:
    """Why it does not run, or how it ended, in one line."""
    return page.reason or (cause_line(page.cause, page, own=True) if page.cause else "") or beside(page)


def stands_for(name: str, names: Iterable[str]) -> str:
    """`trial is a workflow: see its tasks, as trial_0__fit`, where a task runs nothing itself (`use`); "" = it does.
    `names`: of all tasks, in document order."""
    first = next(filter(re.compile(rf"{re.escape(name)}(_\d+)?{JOINT}").match, names), "") if name else ""
    return f"{name} is a workflow: see its tasks, as {first}" if first else ""


def progress(values: Mapping[str, Any]) -> str:
    """`31/40 loss=0.03`: what a task told last of how far it is."""
    if "step" in values and "total" in values:
        metrics = {name: value for name, value in values.items() if name not in ("step", "total")}
        return f"{values['step']}/{values['total']} {progress(metrics)}".rstrip()
    return assigned(values)


def values_of(page: ItemPage) -> dict[str, Any]:
    """What makes it this item, by name: the keys of its matrix; a map of a `foreach` by its keys, else as `item`."""
    item = page.values.get("item")
    named = item if isinstance(item, dict) else {"item": item} if "item" in page.values else {}
    return {**page.values.get("matrix", {}), **named}


def assigned(values: Mapping[str, Any]) -> str:
    """`lr=0.001 bs=32`."""
    return " ".join(f"{name}={_short(value)}" for name, value in values.items())


def item(page: ItemPage) -> str:
    """`lr=0.001  loss 0.161`: an item by its values, and what it put out or last reported."""
    found = " ".join(f"{name} {_short(value)}" for name, value in outputs(page).items()) or progress(page.progress)
    return f"{assigned(values_of(page)) or f'[{page.item}]'}  {found}".rstrip()


def outputs(page: ItemPage) -> dict[str, Any]:
    """Of an item, artifacts behind the others: a list is sorted by what comes first."""
    return dict(sorted(page.outputs.items(), key=lambda pair: bool(artifact(pair[1]))))


def _short(value: Any) -> str:
    return f"{value:.4g}" if isinstance(value, float) else artifact(value) or str(value)


def artifact(value: Any) -> str:
    """`/data/model.bin (1.5GiB)`: where it is, and how large; "" of any other value."""
    if not isinstance(value, dict) or not {"uri"} <= set(value) <= {"uri", "size", "sha256"}:
        return ""
    return f"{value['uri']} ({terminal.size(value['size'])})" if "size" in value else str(value["uri"])


def ended(page: WorkflowPage) -> str:
    """`llm.42 succeeded in 3m05s`, `llm.42 failed after 3m05s`."""
    text = f"{page.handle} {page.state}"
    if not page.ended_at_ms:
        return text
    took = terminal.duration(page.ended_at_ms - (page.started_at_ms or page.accepted_at_ms))
    return f"{text} {'in' if page.state == 'succeeded' else 'after'} {took}"


def summary(page: WorkflowPage) -> str:
    """`llm.42 succeeded in 3m05s: 5 succeeded`."""
    said = counts(page.counts)
    return f"{ended(page)}: {said}" if said else ended(page)


def used_by_others(node: NodePage) -> str:
    """`2 GPUs, 1.5 cpus, 4GiB, 12 slots`: of what is used on a node, what others use; "" for nothing."""
    parts = (
        (node.others_gpu_count, f"{node.others_gpu_count} GPUs"),
        (node.others_cpu_millis, f"{cpus(node.others_cpu_millis)} cpus"),
        (node.others_memory_bytes, terminal.size(node.others_memory_bytes)),
        (node.others_slot_count, f"{node.others_slot_count} slots"),
    )
    return ", ".join(text for amount, text in parts if amount)


def gpus(node: NodePage) -> str:
    """`5/8 H100`: used of all; "" without any."""
    return f"{node.gpu_used_count}/{node.gpu_count} {node.gpu_type}".rstrip() if node.gpu_count else ""


def free_gpus(free_millis: Sequence[int]) -> str:
    """`0-3,6, 0.5 of 4`: which are wholly free, and what is left of shared ones."""
    whole = ranges([index for index, millis in enumerate(free_millis) if millis == 1000])
    shared = [f"{millis / 1000:g} of {index}" for index, millis in enumerate(free_millis) if 0 < millis < 1000]
    return ", ".join(filter(None, (whole, *shared))) or "none"


def ranges(numbers: Sequence[int]) -> str:
    """`0-3,6` of ascending numbers."""
    runs: list[list[int]] = []
    for number in numbers:
        if runs and number == runs[-1][1] + 1:
            runs[-1][1] = number
        else:
            runs.append([number, number])
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in runs)


def some(names: Sequence[str], count: int) -> str:
    """List the first `count` names, e.g. `n1, n2 and 7 more`. Unlike `ffd.core.text.some`, keep duplicates."""
    more = f" and {len(names) - count} more" if len(names) > count else ""
    return ", ".join(names[:count]) + more


def retry(page: RetryPage) -> str:
    """`hs.1: 3 of 5 tasks run again: shard (2 items), merge, publish`; and what is lost for a mended document."""
    names = [_running_again(task) for task in page.again]
    more = page.again_count - SHOWN_COUNT
    listed = ", ".join(names[:SHOWN_COUNT]) + (f" and {more} more" if more > 0 else "")
    if not names:
        return f"{page.workflow}: no task runs again"
    count = page.again_count + page.kept_count
    text = f"{page.workflow}: {page.again_count} of {counted(count, 'task')} run again: {listed}"
    if not page.lost:
        return text
    return f"{text}; what {some(page.lost, SHOWN_COUNT)} had made is lost, because the document was changed"


def _running_again(task: RetryTaskPage) -> str:
    if not task.state:
        return f"{task.task} (new)"
    if task.item_count and task.total_count > 1:
        return f"{task.task} ({task.item_count} of {task.total_count} items)"
    return task.task


def pairs(labels: Mapping[str, str]) -> str:
    """`rack=r1,zone=a`."""
    return ",".join(f"{key}={text}" for key, text in labels.items())


def attempt(page: HoldPage | StopPage) -> str:
    """`llm.42/train[3]#2`."""
    return f"{page.workflow}/{page.task}[{page.item}]#{page.attempt}"


def cpus(millis: int) -> str:
    """`1.5`, `16`."""
    return f"{millis / 1000:g}"
