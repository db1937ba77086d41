"""What a program may ask about one workflow and its tasks, as coroutines over `calls`; pages are plain dicts.

`runs` has it blocking, `aruns` for asyncio: both are thin, and promise the same.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator, Mapping
from typing import Any, Union
from urllib.parse import quote

from ffd.errors import FfdError, Refusal
from ffd.sdk.calls import Calls
from ffd.sdk.retry import within
from ffd.sdk.values import to_json
from ffd.subworkflow_files import used_files

WORKFLOWS = "/api/v1/workflows"
ENDED = ("succeeded", "failed", "cancelled")
PAGE_COUNT = 1_000
LOG_BYTES = 1 << 20
Page = dict[str, Any]
Source = Union[str, bytes, "os.PathLike[str]", Mapping[str, Any]]


class RunFailed(FfdError):
    """A workflow ended as `failed` or `cancelled`. The message says why, with the last lines of the first replica that
    failed."""

    code = "failed"


class Outputs(dict[str, Any]):
    """Outputs by name. A missing one says why it is missing."""

    def __init__(self, task: str, state: str, outputs: Mapping[str, Any]) -> None:
        super().__init__(outputs)
        self._why = f"{task} has no such output; it is {state}, and has {', '.join(outputs) or 'none'}"

    def __missing__(self, name: str) -> Any:
        raise KeyError(f"{name}: {self._why}")


async def submit(
    calls: Calls,
    source: Source,
    params: Mapping[str, Any],
    project: str,
    priority: int | None,
    labels: Mapping[str, str] | None,
    no_cache: bool = False,
) -> RunCalls:
    """Refusal lists all faults of the document."""
    text, filename, form = read_source(source)
    envelope = {
        "source": text,
        "filename": filename,
        "format": form,
        "params": json.loads(to_json(dict(params), "params")),
        "project": project,
        "default_project": calls.project,
        "priority": priority,
        "base_dir": os.getcwd() if calls.address.startswith("unix:") else "",
        "labels": dict(labels or {}),
        **({"no_cache": True} if no_cache else {}),  # older daemons do not know it
    }
    used = used_files(text.encode(), filename if form == "auto" else "")
    if used:
        envelope["documents"] = {path: data.decode(errors="replace") for path, data in used.items()}
    accepted = await calls.ask("POST", WORKFLOWS, envelope)
    return RunCalls(calls, accepted["workflow"], accepted["handle"])


def read_source(source: Source) -> tuple[str, str, str]:
    """The document's text, what it is called in messages, and its format. A text of one line is the path of a file,
    unless it is in braces."""
    if isinstance(source, Mapping):
        return to_json(dict(source), "the document"), "<dict>", "json"
    if isinstance(source, bytes):
        return source.decode(), "<text>", "auto"
    if isinstance(source, str) and ("\n" in source or (source[:1], source[-1:]) == ("{", "}")):
        return source, "<text>", "auto"
    if not isinstance(source, (str, os.PathLike)):
        kind = type(source).__name__
        raise TypeError(f"a document is the path of a file, a text of several lines, or a dict; this is of type {kind}")
    with open(source, encoding="utf-8") as file:
        return file.read(), os.fspath(source), "auto"


async def find(calls: Calls, ref: str) -> RunCalls:
    """`name.N`, a name alone for its newest run, `@latest`, a number, or the beginning of a handle."""
    page = await calls.ask("GET", f"{WORKFLOWS}/{quote(str(ref), safe='')}", project=calls.project)
    return RunCalls(calls, page["id"], page["handle"])


async def newest(calls: Calls, name: str, state: str, limit: int) -> list[Page]:
    found = await calls.ask("GET", WORKFLOWS, project=calls.project, name=name, state=state, limit=limit)
    pages: list[Page] = found["workflows"]
    return pages


class RunCalls:
    """Of one workflow."""

    def __init__(self, calls: Calls, workflow: int, handle: str) -> None:
        self.workflow = workflow
        self.handle = handle
        self._calls = calls
        self._path = f"{WORKFLOWS}/{workflow}"

    async def get(self) -> Page:
        page: Page = await self._calls.ask("GET", self._path)
        return page

    async def wait(self, timeout_s: float | None, check: bool) -> Page:
        """The page of the ended workflow. TimeoutError; with `check` RunFailed unless it succeeded."""
        try:
            page = await within(timeout_s, self._until_ended())
        except asyncio.TimeoutError:
            raise TimeoutError(f"{self.handle} has not ended within {timeout_s:g} s") from None
        if check and page["state"] != "succeeded":
            raise RunFailed(await self.why(), hint=f"ffd describe {self.handle}")
        return page

    async def _until_ended(self) -> Page:
        """Watches from the commit that the first page reflects: no change falls between the two."""
        page = await self.get()
        while page["state"] not in ENDED:
            stream = self._calls.events(f"{self._path}/events", token=f"{page.get('number', 0)}.0", version=1)
            try:
                async for event in stream:
                    told = json.loads(event.data)["events"]
                    if event.kind == "gap" or any(one["type"] == "workflow.ended" for one in told):
                        page = await self.get()
                        if page["state"] in ENDED:
                            return page
            finally:
                await stream.aclose()
            page = await self.get()
        return page

    async def why(self, task: str = "", item: int | None = None) -> str:
        """Why it waits, or why it ended as it did, as text."""
        page = await self._calls.ask("GET", f"{self._path}/why", task=task, item=item)
        state, headline = page["state"], page["headline"]
        lines = [f"{page['subject']} {headline if headline.startswith(state) else f'{state}: {headline}'}"]
        failing = [check for check in page.get("checks", ()) if check["verdict"] != "pass"]
        lines += [f"  {check['name']}: {check['detail']}" for check in failing]
        lines += [f"  {one['task']} waits for {one['reason']}: {one['detail']}" for one in page.get("groups", ())]
        lines += [f"  | {line}" for line in (page.get("cause") or {}).get("tail", "").splitlines()]
        lines += [f"  what would help: {hint}" for hint in page.get("hints", ())]
        return "\n".join(lines)

    async def cancel(self, now: bool) -> None:
        await self._calls.ask("POST", f"{self._path}:cancel", {"now": now})

    async def approve(self, task: str, reject: bool, reason: str) -> None:
        await self._calls.ask("POST", f"{self._path}:approve", {"task": task, "reject": reject, "reason": reason})

    async def retry(self) -> None:
        await self._calls.ask("POST", f"{self._path}:retry", {})

    async def tasks(self) -> list[Page]:
        return await self._pages(f"{self._path}/tasks", "tasks")

    async def items(self, task: str) -> list[Page]:
        return await self._pages(f"{self._path}/tasks/{quote(task, safe='')}/items", "items")

    async def task(self, name: str, item: int | None = None, history: bool = False) -> Page:
        """The page of a task, or of one of its items, with its `history` too. Refusal (not_found) says which there
        are."""
        if item is not None:
            path = f"{self._path}/tasks/{quote(name, safe='')}/items"
            found = (await self._calls.ask("GET", path, after=item - 1, limit=1, history=str(history).lower()))["items"]
            if item < 0 or not found or found[0]["item"] != item:
                raise Refusal(f"{self.handle}/{name} has no item {item}", code="not_found", field="item")
            page: Page = found[0]
            return page
        pages = await self.tasks()
        for page in pages:
            if page["name"] == name:
                return page
        names = ", ".join(page["name"] for page in pages[:20])
        raise Refusal(f"{self.handle} has no task {name!r}", code="not_found", field="task", hint=f"there are: {names}")

    async def progress(self, task: str, item: int | None) -> dict[str, Any]:
        """What it reported last, also when it has ended. Refusal for all items of a fan-out at once."""
        if item is None and (await self.task(task)).get("fanout"):
            hint = f'run["{task}"][0].progress is that of its first one'
            raise Refusal(f"{self.handle}/{task} has several items: ask for one", hint=hint, field="item")
        return dict((await self.task(task, item or 0, history=True)).get("progress", {}))

    async def log(self, task: str, item: int | None, last_bytes: int) -> str:
        """What replicas wrote, one after the other; with a line that names it where there are several."""
        texts: dict[str, list[str]] = {}
        async for head, text in self._log_pieces(task, item, follow=False, offset=-last_bytes):
            texts.setdefault(head, []).append(text)
        if len(texts) == 1:
            return "".join(next(iter(texts.values())))
        return "".join(f"==> {head} <==\n{''.join(texts[head])}" for head in texts)

    async def follow(self, task: str, item: int | None) -> AsyncIterator[str]:
        """Lines from the beginning, then as they are written, until it has ended. Headed by their replica where there
        are several, or several attempts."""
        heads = {""} if await self._has_many_replicas(task, item) else set()
        async for head, text in self._log_pieces(task, item, follow=True, offset=0):
            heads.add(head)
            for line in text.splitlines():
                yield line if len(heads) == 1 else f"{head} | {line}"

    async def _has_many_replicas(self, task: str, item: int | None) -> bool:
        """Or a replica with several attempts."""
        pages = [page for page in await self.tasks() if task in ("", page["name"])]
        return len(pages) > 1 or any(
            page.get("replicas", 1) > 1 or page.get("attempt", 0) > 1 or (page.get("fanout") and item is None)
            for page in pages
        )

    async def _log_pieces(
        self, task: str, item: int | None, follow: bool, offset: int
    ) -> AsyncIterator[tuple[str, str]]:
        """Who wrote it, and the text."""
        options = {"task": task, "item": item, "follow": str(follow).lower(), "offset": offset}
        stream = self._calls.events(f"{self._path}/logs", **options)
        try:
            async for event in stream:
                for lines in json.loads(event.data)["lines"]:
                    yield f"{lines['task']}[{lines['item']}]#{lines['attempt']}:{lines['rank']}", lines["text"]
        finally:
            await stream.aclose()

    async def _pages(self, path: str, name: str) -> list[Page]:
        pages: list[Page] = []
        after: Any = None
        while True:
            found = await self._calls.ask("GET", path, after=after, limit=PAGE_COUNT)
            pages += found[name]
            after = found["next"]
            if after is None:
                return pages
