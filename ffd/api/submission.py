"""From the text of a document to a Submit command: compile, resolve parameters, ask the engine. For both transports.

A document that was compiled lately costs nothing again, with other params neither, unless fields that are settled now
depend on them. A larger one is compiled in a thread, a very large one in a process, so that the daemon's loop never
stands still for it; whoever may use the same projects takes turns, so that nobody waits for all that another team has
sent. Never here: how a document is checked (`ffd.core.document`).
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from typing import Any
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread
import msgspec

from ffd.api.access import Access, Change
from ffd.api.capability_warnings import capability_warnings
from ffd.api.limits import ApiLimits, check_name, over
from ffd.core.commands import Accepted, Submit
from ffd.core.document import Fault, Given, files_named, render, resolve_params, tasks_with_files
from ffd.core.spec import Spec
from ffd.core.workflow.prebuilt import Draft
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.plugins import tenant_policy
from ffd.plugins.ports import Capabilities
from ffd.protocol.problem import DocumentRefusal
from ffd.protocol.shapes import Submission, SubmitResult
from ffd.source import compile_source, compile_worker

_USES = re.compile(rb"""\buse["']?\s*:""")
DEFAULT_PROJECT = "default"
FORMATS = ("auto", "yaml", "json")
NO_PLACE = "tasks with `cache.files` always run: it is not known from where you submit (`base_dir`)"


class _Compiled(msgspec.Struct, frozen=True):
    spec: Spec
    spec_digest: str
    source_digest: str
    kept_bytes: int  # so much of `compile_cache_bytes` it takes
    warnings: tuple[Fault, ...]
    lacking: tuple[str, ...]  # warnings: what the runtime cannot do for it
    by_params: bool
    asked: tenant_policy.RequestedResources  # what the operator decides about, by project
    cache_files: tuple[str, ...]
    with_files: tuple[str, ...]  # tasks
    row: bytes = b""  # the encoded spec, of a document that is not small


class Submitter:
    """One per server: holds the compiled documents. `_places`: for those compiled in threads, and in processes, so that
    none of usual size waits for a huge one. `_turns`: one at a time for the same projects."""

    def __init__(self, limits: ApiLimits, capabilities: Capabilities) -> None:
        self._limits = limits
        self._capabilities = capabilities
        self._places = {is_huge: anyio.CapacityLimiter(limits.compile_threads_count) for is_huge in (False, True)}
        self._turns: WeakValueDictionary[tuple[bool, tuple[str, ...]], anyio.Lock] = WeakValueDictionary()
        self._kept_bytes = 0
        self._compiled: OrderedDict[tuple[str, ...], _Compiled] = OrderedDict()

    async def submit(self, access: Access, submission: Submission) -> SubmitResult:
        """Durable on return. Refusal: DocumentRefusal with all faults; limit, invalid, forbidden, conflict."""
        result, command = await self.prepare(access, submission)
        return result if command is None else await self.ask(access, command, result)

    async def prepare(self, access: Access, submission: Submission) -> tuple[SubmitResult, Submit | None]:
        """All checks, nothing started. No command for a dry run."""
        self._check(submission)
        compiled = await self._compile(submission, access.principal.projects)
        params = resolve_params(compiled.spec, _given(compiled.spec, submission))
        chosen = submission.project or compiled.spec.project or submission.default_project or DEFAULT_PROJECT
        project = access.check_project(chosen)
        tenant_policy.check(compiled.asked, project, self._capabilities)
        warnings = tuple(render(fault, None, submission.filename) for fault in compiled.warnings) + compiled.lacking
        has_files = self._capabilities.has_files
        digests = {}
        if compiled.cache_files and has_files and submission.base_dir:
            digests = await access.engine.file_digests(submission.base_dir, compiled.cache_files)
        elif compiled.cache_files and has_files:
            warnings += (NO_PLACE,)
        if compiled.with_files:
            digests |= await access.engine.lost_artifacts(compiled.with_files)
        result = SubmitResult(0, "", project, warnings=warnings)
        if submission.dry_run:
            return result, None
        command = Submit(
            by=access.principal.name,
            project=project,
            key=submission.key,
            payload_digest=_payload_digest(submission, compiled.source_digest, project),
            spec=compiled.spec,
            spec_digest=compiled.spec_digest,
            params=params,
            priority=submission.priority,
            base_dir=submission.base_dir if has_files else "",
            no_cache=submission.no_cache,
            file_digests=digests,
            labels=submission.labels,
            draft=await anyio.to_thread.run_sync(Draft, compiled.spec, compiled.row) if compiled.row else None,
        )
        return result, command

    async def change(self, access: Access, submission: Submission, ref: str, project: str) -> Change:
        """A mended document for a workflow that exists: what of it is settled now sees the params that the workflow was
        given, too. Its other params are found out by the core."""
        self._check(submission)
        had = await access.given_params(ref, project)
        had = {name: value for name, value in had.items() if name not in submission.params_text}
        seen = msgspec.structs.replace(submission, params={**had, **submission.params})
        compiled = await self._compile(seen, access.principal.projects)
        tenant_policy.check(compiled.asked, await access.project_of(ref, project), self._capabilities)
        return Change(compiled.spec, _given(compiled.spec, submission))

    async def ask(self, access: Access, command: Submit, prepared: SubmitResult) -> SubmitResult:
        answer = await access.engine.ask(command)
        assert isinstance(answer, Accepted)
        return SubmitResult(
            answer.workflow, answer.handle, answer.project, answer.duplicate, prepared.warnings + answer.warnings
        )

    def _check(self, submission: Submission) -> None:
        limits = self._limits
        if _size(submission) > limits.document_bytes:
            raise over("document_bytes", "the document is larger than", limits.document_bytes)
        if submission.format not in FORMATS:
            raise Refusal(f"format is {submission.format[:40]!r}", field="format", hint=f"write {', '.join(FORMATS)}")
        if submission.base_dir and not submission.base_dir.startswith("/"):
            raise Refusal("base_dir must be an absolute path", field="base_dir")
        if "\0" in submission.base_dir:
            raise Refusal("base_dir must not hold a NUL", field="base_dir")
        if len(submission.labels) > limits.labels_count:
            raise over("labels_count", "there are more labels than", limits.labels_count)
        for name, value in submission.labels.items():
            check_name(name, "labels", limits)
            check_name(value, "labels", limits)
        check_name(submission.key, "key", limits)
        check_name(submission.filename, "filename", limits)
        for path in submission.documents:
            check_name(path, "documents", limits)
        both = submission.params.keys() & submission.params_text.keys()
        if both:
            raise Refusal(f"{min(both)} is given twice, typed and as text", field="params")
        if len(msgspec.json.encode([submission.params, submission.params_text])) > limits.params_bytes:
            raise over("params_bytes", "the parameters are larger than", limits.params_bytes)

    async def _compile(self, submission: Submission, projects: tuple[str, ...]) -> _Compiled:
        digest = _source_digest(submission)
        found = self._known(submission, digest)
        if found is not None:
            return found
        size = _size(submission)
        if size <= self._limits.compile_inline_bytes and not _USES.search(submission.source):  # that may be a lot more
            return self._keep(submission, _compile(submission, digest, self._capabilities))
        is_huge = size > self._limits.compile_thread_bytes
        async with self._turn(is_huge, projects):
            found = self._known(submission, digest)  # somebody else's, while we waited
            if found is None:
                answer = await _ask_apart(submission) if is_huge else None
                found = await anyio.to_thread.run_sync(_compile, submission, digest, self._capabilities, answer, True)
                self._keep(submission, found)
        return found

    @asynccontextmanager
    async def _turn(self, is_huge: bool, projects: tuple[str, ...]) -> AsyncIterator[None]:
        lock = self._turns.get((is_huge, projects))
        if lock is None:
            lock = self._turns[is_huge, projects] = anyio.Lock()
        async with lock, self._places[is_huge]:
            yield

    def _known(self, submission: Submission, digest: str) -> _Compiled | None:
        for by_params in (False, True):
            key = _cache_key(submission, digest, by_params)
            if key in self._compiled:
                self._compiled.move_to_end(key)
                return self._compiled[key]
        return None

    def _keep(self, submission: Submission, compiled: _Compiled) -> _Compiled:
        """The oldest make room; a document larger than the whole cache is not kept."""
        key = _cache_key(submission, compiled.source_digest, compiled.by_params)
        if key not in self._compiled and compiled.kept_bytes <= self._limits.compile_cache_bytes:
            self._compiled[key] = compiled
            self._kept_bytes += compiled.kept_bytes
            while self._kept_bytes > self._limits.compile_cache_bytes:
                self._kept_bytes -= self._compiled.popitem(last=False)[1].kept_bytes
        return compiled

    async def submit_all(
        self, access: Access, submissions: list[Submission | FfdError]
    ) -> list[SubmitResult | FfdError]:
        """Each by itself: its result, or why it was refused. All are checked first, then asked in this order at once,
        so that they can share a commit. Refusal (limit) for too many."""
        if len(submissions) > self._limits.submits_count:
            raise over("submits_count", "these are more documents than", self._limits.submits_count)
        results: list[SubmitResult | FfdError] = []
        commands: list[tuple[int, Submit]] = []
        for submission in submissions:
            try:
                if isinstance(submission, FfdError):
                    raise submission
                result, command = await self.prepare(access, submission)
            except FfdError as error:
                results.append(error)
                continue
            results.append(result)
            if command is not None:
                commands.append((len(results) - 1, command))
        async with anyio.create_task_group() as group:
            for place, command in commands:
                group.start_soon(self._ask_into, access, command, results, place)
        return results

    async def _ask_into(
        self, access: Access, command: Submit, results: list[SubmitResult | FfdError], place: int
    ) -> None:
        prepared = results[place]
        assert isinstance(prepared, SubmitResult)
        try:
            results[place] = await self.ask(access, command, prepared)
        except FfdError as error:
            results[place] = error


def _cache_key(submission: Submission, source_digest: str, by_params: bool) -> tuple[str, ...]:
    """What a compiled document depends on. The filename may name the workflow."""
    key = (source_digest, submission.format, submission.filename)
    if not by_params:
        return key
    params = msgspec.json.encode([submission.params, submission.params_text], order="sorted")
    return (*key, sha256(params).hexdigest())


def _size(submission: Submission) -> int:
    return len(submission.source) + sum(map(len, submission.documents.values()))


def _source_digest(submission: Submission) -> str:
    """Names the document, with those that it uses."""
    digest = sha256(submission.source)
    for path, text in sorted(submission.documents.items()):
        digest.update(sha256(path.encode()).digest() + sha256(text).digest())
    return digest.hexdigest()


def _seen(submission: Submission) -> Given:
    """What the fields that are settled now may depend on."""
    return Given(submission.params, submission.params_text)


async def _ask_apart(submission: Submission) -> bytes:
    """Have a process of its own compile the document."""
    question = compile_worker.question(
        submission.source, submission.filename, submission.format, _seen(submission), submission.documents
    )
    done = await anyio.run_process(compile_worker.COMMAND, input=question, check=False, stderr=None)
    if done.returncode:
        raise Unavailable(
            f"the process that read the document ended with {done.returncode}",
            hint="call again; if that repeats, the daemon's machine may lack memory for so large a document",
        )
    return done.stdout


def _compile(
    submission: Submission,
    source_digest: str,
    capabilities: Capabilities,
    answer: bytes | None = None,
    keeps_row: bool = False,
) -> _Compiled:
    """`answer`: of the process that compiled it. `keeps_row`: its encoded spec is to be stored as it is."""
    if answer is None:
        compiled = compile_source(
            submission.source,
            submission.filename,
            submission.format,
            given=_seen(submission),
            documents=submission.documents,
        )
        spec, faults, warnings, by_params = compiled.spec, compiled.faults, compiled.warnings, compiled.by_params
        row = msgspec.msgpack.encode(spec)
    else:
        told = msgspec.msgpack.decode(answer, type=compile_worker.Answer)
        spec, faults, warnings, by_params, row = told.spec(), told.faults, told.warnings, told.by_params, told.row
    if spec is None:
        raise DocumentRefusal(faults, submission.filename)
    placed = tenant_policy.with_templates(spec, capabilities)
    if placed is not spec:
        spec, row = placed, msgspec.msgpack.encode(placed)
    kept_bytes = max(_size(submission), len(row))  # a short document may use a workflow a thousand times
    return _Compiled(
        spec,
        sha256(row).hexdigest(),
        source_digest,
        kept_bytes,
        warnings,
        capability_warnings(spec, capabilities),
        by_params,
        tenant_policy.asked(spec),
        files_named(spec),
        tasks_with_files(spec),
        row if keeps_row else b"",
    )


def _given(spec: Spec, submission: Submission) -> dict[str, Any]:
    """The params that were given. Texts are read as their declarations say; nothing else is checked."""
    if not submission.params_text:
        return submission.params
    named = tuple(param for param in spec.params if param.name in submission.params_text)
    texts = {param.name: submission.params_text[param.name] for param in named}
    typed = resolve_params(msgspec.structs.replace(spec, params=named), texts, from_text=True)
    return {**submission.params_text, **submission.params, **typed}


def _payload_digest(submission: Submission, source_digest: str, project: str) -> str:
    """Names what was asked, so that a key used for something else is noticed. The filename is only for messages."""
    asked = [
        source_digest,
        submission.format,
        project,
        submission.priority,
        submission.base_dir,
        submission.params,
        submission.params_text,
        submission.labels,
    ]
    asked += ["no_cache"] if submission.no_cache else []  # else as earlier versions named it
    return sha256(msgspec.json.encode(asked, order="sorted")).hexdigest()
