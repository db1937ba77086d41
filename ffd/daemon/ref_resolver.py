"""Names: what people type -> workflow numbers. `name.N`, `name`, `name@latest`, `@latest`, a number, a unique prefix.

Reading may guess: `etl` is the newest `etl` of all projects. Changing may not: where two projects have an `etl`,
cancelling `etl` is refused, with the numbers to choose from.

Live workflows are found in an index that follows durable commits, ended ones in the store; which numbers a name has
given out is known for all. Called by the engine. Never here: who may see what (`api.access`); near names are given only
within the project that was asked for.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from ffd.core.model import Listing
from ffd.core.state.apply import State
from ffd.core.text import did_you_mean
from ffd.errors import Refusal
from ffd.plugins.ports import ListQuery, Store, is_within

HANDLE = re.compile(r"(?P<name>.+)\.(?P<number>[1-9]\d{0,17})")
LATEST = "@latest"
HANDLES_COUNT = 10_000  # of ended workflows whose owner is remembered
NEAR_COUNT = 5  # candidates that a refusal names
NEAR_AMONG_COUNT = 2_000  # names that are compared for "did you mean"


class Candidate(NamedTuple):
    """One of several workflows that a name fits."""

    workflow: int
    handle: str
    project: str


class Owner(NamedTuple):
    """Whose an event is: the project and the handle of its workflow; both "" = of no workflow, or it was removed."""

    project: str = ""
    handle: str = ""


NOBODY = Owner()


class Names:
    """Of one reign. Live workflows and lately ended ones need no look into the store."""

    def __init__(self, state: State, store: Store) -> None:
        self._state = state
        self._store = store
        self._owners: dict[int, Owner] = {}
        self._ended: dict[int, Owner] = {}
        self._live: dict[tuple[str, str], int] = {}  # (project, handle)
        self._projects: dict[str, None] = {}
        self._projects_of: dict[str, dict[str, None]] = {}  # name -> projects that ever used it
        for label in state.numbers:
            self._used(*label.rpartition("/")[::2])
        for workflow, live in state.workflows.items():
            self._enter(workflow, live.row.project, live.row.handle)

    def learn(self, listings: Sequence[Listing]) -> None:
        """These rows are durable now."""
        for found in listings:
            self._used(found.project, found.name)  # also when its first workflow ended in the commit that accepted it
            handle = f"{found.name}.{found.number}"
            if found.live:
                if found.workflow not in self._owners:
                    self._enter(found.workflow, found.project, handle)
            else:
                self._owners.pop(found.workflow, None)
                self._live.pop((found.project, handle), None)
                self._remember(found.workflow, Owner(found.project, handle))

    def drop(self, workflow: int) -> None:
        """It was removed from the store."""
        self._ended.pop(workflow, None)

    def _enter(self, workflow: int, project: str, handle: str) -> None:
        self._owners[workflow] = Owner(project, handle)
        self._live[(project, handle)] = workflow

    def _used(self, project: str, name: str) -> None:
        self._projects[project] = None
        self._projects_of.setdefault(name, {})[project] = None

    def _remember(self, workflow: int, owner: Owner) -> None:
        self._ended[workflow] = owner
        if len(self._ended) > HANDLES_COUNT:
            del self._ended[next(iter(self._ended))]

    async def handle(self, workflow: int) -> str:
        """`name.N` of a workflow, live or ended; "" when there is none (any more)."""
        return (await self.owner(workflow)).handle

    async def owner(self, workflow: int) -> Owner:
        """Of a workflow, live or ended; NOBODY when there is none (any more)."""
        known = self.known_owner(workflow)
        if known is NOBODY and workflow:
            found = await self._number(workflow)
            if found is not None:
                known = Owner(found.project, f"{found.name}.{found.number}")
                self._remember(workflow, known)
        return known

    def known_owner(self, workflow: int) -> Owner:
        """Of a live workflow, or of one that ended lately."""
        return self._owners.get(workflow) or self._ended.get(workflow) or NOBODY

    def projects(self) -> tuple[str, ...]:
        """All in which there ever was a workflow."""
        return tuple(self._projects)

    # ---------------------------------------------------------------------------------------------------- resolving

    async def resolve(self, text: str, projects: tuple[str, ...], *, to_change: bool = False) -> int:
        """Among these projects (as in ports.is_within); () = all. `to_change`: what fits workflows of several projects
        is refused. Refusal: not_found (with near names), conflict (several: says which)."""
        if text.isascii() and text.isdecimal():
            return await self._by_number(text, projects)
        if text.endswith(LATEST):
            return await self._latest(text.removesuffix(LATEST), text, projects, to_change)
        match = HANDLE.fullmatch(text)
        if match:
            found = await self._by_handle(match["name"], int(match["number"]), projects)
            if len(found) > 1:
                raise _ambiguous(text, [Candidate(found[one], text, one) for one in sorted(found)])
            if found:
                return next(iter(found.values()))
        if not text:
            raise self._unknown(text, projects)
        if any(_is_meant(one, projects) for one in self._projects_of.get(text, ())):
            return await self._latest(text, text, projects, to_change)
        return await self._by_prefix(text, projects)

    def is_shared(self, name: str, number: int, projects: tuple[str, ...]) -> bool:
        """Has more than one of these projects given out the handle `name.number`?"""
        used = (one for one in self._projects_of.get(name, ()) if self._state.numbers.get(f"{one}/{name}", 0) >= number)
        return len(list(islice((one for one in used if _is_meant(one, projects)), 2))) > 1

    def _among(self, projects: tuple[str, ...]) -> list[str]:
        """All known ones that are meant."""
        return [one for one in self._projects if _is_meant(one, projects)]

    async def _by_number(self, text: str, projects: tuple[str, ...]) -> int:
        found = await self._number(int(text)) if len(text) <= 18 else None
        if found is None or not _is_meant(found.project, projects):
            raise self._unknown(text, projects)
        return found.workflow

    async def _number(self, workflow: int) -> Listing | None:
        listings = await self._store.list_workflows(ListQuery(before=workflow + 1, limit=1))
        return listings[0] if listings and listings[0].workflow == workflow else None

    async def _latest(self, name: str, text: str, projects: tuple[str, ...], to_change: bool) -> int:
        """The newest workflow of this name, of any name for ""."""
        found: list[Listing] = []
        for one in projects or ("",):
            found += await self._store.list_workflows(ListQuery(project=one, name=name, limit=1))
        if not found:
            raise self._unknown(text, projects)
        newest = max(found, key=_by_age)
        if to_change:
            others = await self._of_others(name, newest.project, projects)
            if others:
                raise _ambiguous(text, [_candidate(newest), *others])
        return newest.workflow

    async def _of_others(self, name: str, project: str, projects: tuple[str, ...]) -> list[Candidate]:
        """The newest workflow of this name in each other project, newest first, no more than can be shown."""
        found: list[Listing] = []
        for one in self._projects_of.get(name, ()) if name else self._projects:
            if one != project and _is_meant(one, projects) and len(found) <= NEAR_COUNT:
                found += await self._store.list_workflows(ListQuery(project=one, name=name, limit=1))
        return [_candidate(listing) for listing in sorted(found, key=_by_age, reverse=True)]

    async def _by_handle(self, name: str, number: int, projects: tuple[str, ...]) -> dict[str, int]:
        """Workflows of this handle, by project: at most one in each, and no more than can be shown."""
        used = [one for one in self._projects_of.get(name, ()) if _is_meant(one, projects)]
        known = [one for one in used if self._state.numbers.get(f"{one}/{name}", 0) >= number]
        live = {one: self._live.get((one, f"{name}.{number}")) for one in known}
        found = {one: workflow for one, workflow in live.items() if workflow is not None}
        if len(found) < len(known):  # the others have ended
            for scope in projects or ("",):
                query = ListQuery(project=scope, name=name, number=number, limit=NEAR_COUNT + 1)
                found |= {listing.project: listing.workflow for listing in await self._store.list_workflows(query)}
        return found

    async def _by_prefix(self, text: str, projects: tuple[str, ...]) -> int:
        """The one handle whose name begins so. The number of a handle is never guessed."""
        found: list[Listing] = []
        for one, name in self._names(projects):
            if f"{name}.".startswith(text) and len(found) <= NEAR_COUNT:
                query = ListQuery(project=one, name=name, limit=NEAR_COUNT + 1)
                found.extend(await self._store.list_workflows(query))
        if len(found) > 1:
            raise _ambiguous(text, [_candidate(listing) for listing in found])
        if not found:
            raise self._unknown(text, projects)
        return found[0].workflow

    def _names(self, projects: tuple[str, ...]) -> list[tuple[str, str]]:
        """All names ever used in these projects, each with its project, oldest first."""
        among = frozenset(self._among(projects))
        labels = (label.rpartition("/") for label in self._state.numbers)
        return [(project, name) for project, _, name in labels if project in among]

    def _unknown(self, text: str, projects: tuple[str, ...]) -> Refusal:
        stem = text.partition("@")[0].rpartition(".")[0] or text
        names = [name for _, name in self._names(projects)]
        hint = did_you_mean(stem, dict.fromkeys(names[-NEAR_AMONG_COUNT:]), most=3) or "`ffd ls` lists them"
        return Refusal(f"there is no workflow {text[:200]!r}", code="not_found", field="ref", hint=hint)


def _is_meant(project: str, projects: tuple[str, ...]) -> bool:
    return not projects or any(is_within(project, scope) for scope in projects)


def _by_age(listing: Listing) -> int:
    return listing.workflow


def _candidate(listing: Listing) -> Candidate:
    return Candidate(listing.workflow, f"{listing.name}.{listing.number}", listing.project)


def _ambiguous(text: str, candidates: list[Candidate]) -> Refusal:
    """Each candidate as it can be typed: by its handle; by its number where they are of several projects."""
    if len({found.project for found in candidates}) == 1:
        names, hint = [found.handle for found in candidates], "write one of them in full, or NAME@latest"
    else:
        names = [f"{found.workflow} ({found.handle} of {found.project})" for found in candidates]
        hint = "write the number, or name the project: --project"
    shown = " or ".join(names[:NEAR_COUNT]) + (" ..." if len(names) > NEAR_COUNT else "")
    return Refusal(f"{text!r} may be {shown}", code="conflict", field="ref", hint=hint)
