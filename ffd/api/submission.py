"""Handle submissions: compile the workflow file, resolve its parameters and send a `Submit` command to the engine.

Compiled workflows are kept in an LRU cache. Submitting the same file with different parameters reuses the entry,
unless the file uses a parameter in a field that is evaluated at compile time.

To keep the event loop responsive, large files are compiled in a thread and very large files in a subprocess. Each
team compiles one file at a time, so one team's backlog cannot block other teams. The compiler itself
is in `ffd.core.document`.
"""

from __future__ import annotations

import math
import re
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

import anyio
import anyio.to_thread
import msgspec

from ffd.api.access import Access, Change
from ffd.api.capability_warnings import RESOLVED_BY_CODE, capability_warnings, shared_files_warnings
from ffd.api.code_snapshots import SnapshotReader, check_code_fields, code_request, missing_snapshot_error
from ffd.api.limits import ApiLimits, check_name, limit_exceeded
from ffd.api.local_files import LocalFiles, local_files
from ffd.api.rate_limits import RateLimits
from ffd.api.roles import subject_warnings
from ffd.api.secret_checks import check_secrets
from ffd.api.staging_checks import StagingNeeds, check_staging, staging_needs
from ffd.core.commands import Accepted, Submit
from ffd.core.document import DocumentLimits, Fault, Given, cache_file_paths, render, resolve_params
from ffd.core.document.cache import ADD_CODE_HINT
from ffd.core.document.params import number_warnings
from ffd.core.spec import Spec
from ffd.core.workflow.prebuilt import PrebuiltWorkflow
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.plugins import tenant_policy
from ffd.plugins.ports import Auth, Capabilities
from ffd.protocol.problem import DocumentRefusal
from ffd.protocol.shapes import PENDING_CODE, Submission, SubmitResult
from ffd.source import compile_source, compile_worker

if TYPE_CHECKING:
    from ffd.sdk.code_archive import Archive

_EXPANDS = re.compile(rb"""\buse["']?\s*:|[\s\[{,]&\w|^\xff\xfe|^\xfe\xff""")  # `use`, a YAML anchor or UTF-16
DEFAULT_PROJECT = "default"
STORED_BYTES = DocumentLimits().stored_bytes
SMALL_SPEC_BYTES = 32 << 10  # a larger spec is always submitted with its encoded form, so that its size is known
FORMATS = ("auto", "yaml", "json")
NO_BASE_DIR_WARNING = (
    "tasks with `cache.files` are not cached: the submission has no `base_dir` to locate the files; "
    "add `code: .` to send them"
)
SAME_CODE_WARNING = (
    "the updated file has no `code`, so the workflow keeps its code snapshot; to send your edits, use --code"
)


class _Compiled(msgspec.Struct, frozen=True):
    spec: Spec
    spec_digest: str
    source_digest: str
    kept_bytes: int  # the size counted against `compile_cache_bytes`
    warnings: tuple[Fault, ...]
    lacking: tuple[str, ...]  # warnings about features that the runtime does not support
    by_params: bool  # whether the spec depends on the parameter values
    asked: tenant_policy.RequestedResources  # resources that the project needs permission to use
    cache_files: tuple[str, ...]
    shared_dir_warnings: tuple[str, ...]  # apply only if tasks run in the submit directory
    local_files: LocalFiles  # applies only if tasks have neither the submit directory nor a snapshot
    has_python: bool  # whether a task has a Python environment
    staging: StagingNeeds
    approvers: tuple[str, ...]
    row: bytes = b""  # the encoded spec; empty for small specs that are compiled inline


class Submitter:
    """The handler for a server's workflow submissions. It compiles workflow files and caches the results.

    Very large files are compiled in subprocesses, which have their own concurrency limit. An ordinary file therefore
    never waits for a very large one.
    """

    def __init__(
        self,
        limits: ApiLimits,
        capabilities: Capabilities,
        rates: RateLimits | None = None,
        *,
        auth: Auth | None = None,
    ) -> None:
        self._auth = auth
        self._limits = limits
        self._rates = rates or RateLimits(limits)
        self._capabilities = capabilities
        self._compile_limiters = {
            is_huge: anyio.CapacityLimiter(limits.compile_threads_count) for is_huge in (False, True)
        }
        self._team_locks: WeakValueDictionary[tuple[bool, str], anyio.Lock] = WeakValueDictionary()
        self._snapshots = SnapshotReader(limits)
        self._cached_bytes = 0
        self._compiled: OrderedDict[tuple[str, ...], _Compiled] = OrderedDict()

    async def submit(self, access: Access, submission: Submission) -> SubmitResult:
        """Submit a workflow and return once it is stored durably.

        Raises:
            DocumentRefusal: If the workflow file is invalid.
            Refusal: If the request is rejected for another reason (`limit`, `invalid`, `forbidden` or `conflict`).
        """
        result, command = await self.prepare(access, submission)
        return result if command is None else await self.ask(access, command, result)

    async def prepare(self, access: Access, submission: Submission) -> tuple[SubmitResult, Submit | None]:
        """Validate and compile a submission without starting the workflow.

        Returns `(result, command)`. `result` has the project and the warnings, but no workflow ID or handle yet.
        `command` is the `Submit` command that starts the workflow, or None for a dry run.
        """
        self._check(submission)
        compiled = await self._compile(submission, access.team)
        params = resolve_params(compiled.spec, _submitted_params(compiled.spec, submission))
        project = access.check_project(_project_of(submission, compiled.spec))
        secret_warnings = await self._check_policy(access, compiled, project)
        has_code = bool(submission.code) or compiled.spec.code is not None
        if has_code and not submission.code and not submission.dry_run:
            raise missing_snapshot_error()
        base_dir = submission.base_dir if self._capabilities.has_files and not has_code else ""
        faults = [fault for fault in compiled.warnings if not (has_code and fault.hint.endswith(ADD_CODE_HINT))]
        warnings = tuple(render(fault, None, submission.filename) for fault in faults)
        warnings += tuple(warning for warning in compiled.lacking if not (has_code and warning in RESOLVED_BY_CODE))
        warnings += secret_warnings + subject_warnings(self._auth, compiled.approvers)
        warnings += number_warnings(compiled.spec, submission.params_text)
        warnings += await check_staging(access.engine, self._capabilities, compiled.staging, project, params, has_code)
        digests: dict[str, str] = {}
        modules: tuple[str, ...] = ()
        if compiled.has_python and (submission.code not in ("", PENDING_CODE) or not has_code):
            compiled = await self._with_python_files(access, compiled, project, submission.code)
        if submission.code not in ("", PENDING_CODE):
            digests = await self._snapshots.digests(access.engine, project, submission.code, compiled.cache_files)
        elif base_dir:
            warnings += compiled.shared_dir_warnings
            if compiled.cache_files:
                digests = await access.engine.file_digests(base_dir, compiled.cache_files)
        elif not has_code:
            warnings, modules = warnings + compiled.local_files.warnings, compiled.local_files.modules
            if compiled.cache_files and self._capabilities.has_files:
                warnings += (NO_BASE_DIR_WARNING,)
        result = SubmitResult(0, "", project, warnings=warnings, python_modules=modules)
        if submission.dry_run:
            code = code_request(compiled.spec, self._limits) if has_code else None
            return msgspec.structs.replace(result, code=code), None
        command = Submit(
            by=access.principal.name,
            project=project,
            key=submission.key,
            payload_digest=_payload_digest(submission, compiled.source_digest, project),
            spec=compiled.spec,
            spec_digest=compiled.spec_digest,
            params=params,
            priority=submission.priority,
            base_dir=base_dir,
            code=submission.code,
            code_commit=submission.code_commit,
            no_cache=submission.no_cache,
            file_digests=digests,
            given=tuple(sorted({*submission.params, *submission.params_text})),
            labels=submission.labels,
            draft=await anyio.to_thread.run_sync(PrebuiltWorkflow, compiled.spec, compiled.row)
            if compiled.row
            else None,
        )
        return result, command

    async def compile_update(self, access: Access, submission: Submission, ref: str, project: str) -> Change:
        """Compile an updated workflow file (`submission`) for retrying the existing workflow `ref`.

        Some fields of a workflow file need parameter values at compile time. The compiler takes these values from
        `submission`, or else from the existing workflow.

        Returns the compiled definition and only the newly submitted parameters. The core later merges these parameters
        with the existing ones.
        """
        self._check(submission)
        existing = await access.non_default_params(ref, project)
        existing = {name: value for name, value in existing.items() if name not in submission.params_text}
        owner = await access.project_of(ref, project)
        merged = msgspec.structs.replace(submission, params={**existing, **submission.params}, project=owner)
        compiled = await self._compile(merged, access.team)
        await self._check_policy(access, compiled, owner)
        params = _submitted_params(compiled.spec, submission)
        warnings = number_warnings(compiled.spec, submission.params_text)
        warnings += subject_warnings(self._auth, compiled.approvers)
        code, commit = submission.code, submission.code_commit
        if not code and compiled.spec.code is not None:
            raise missing_snapshot_error()
        if not code and (page := await access.workflow(ref, project)).code:
            code, commit, warnings = page.code, page.code_commit, (*warnings, SAME_CODE_WARNING)
        if compiled.has_python:
            compiled = await self._with_python_files(access, compiled, owner, code)
        digests = await self._snapshots.digests(access.engine, owner, code, compiled.cache_files) if code else {}
        warnings += await check_staging(access.engine, self._capabilities, compiled.staging, owner, params, bool(code))
        return Change(compiled.spec, params, warnings, code, commit, digests)

    async def _with_python_files(self, access: Access, compiled: _Compiled, project: str, code: str) -> _Compiled:
        """Add the files of the snapshot `code`, if any, that the workflow's Python requirements refer to."""
        from ffd.api.python_files import with_python_files  # imported lazily because it loads the SDK

        def complete(snapshot: Archive | None) -> _Compiled:
            spec = with_python_files(compiled.spec, snapshot)
            if spec is compiled.spec:
                return compiled
            row = msgspec.msgpack.encode(spec)
            changes = {"spec": spec, "spec_digest": sha256(row).hexdigest(), "row": compiled.row and row}
            return msgspec.structs.replace(compiled, cache_files=cache_file_paths(spec), **changes)

        if code:
            return await self._snapshots.inspect(access.engine, project, code, complete)
        return await anyio.to_thread.run_sync(complete, None)

    async def ask(self, access: Access, command: Submit, prepared: SubmitResult) -> SubmitResult:
        answer = await access.ask(command)
        assert isinstance(answer, Accepted)
        warnings, modules = prepared.warnings + answer.warnings, prepared.python_modules
        return SubmitResult(answer.workflow, answer.handle, answer.project, answer.duplicate, warnings, None, modules)

    async def _check_policy(self, access: Access, compiled: _Compiled, project: str) -> tuple[str, ...]:
        """Check that the project may use what the workflow requests, and return warnings about its secrets."""
        try:
            tenant_policy.check(
                msgspec.structs.replace(compiled.asked, secrets=frozenset()), project, self._capabilities
            )
        except Refusal as refusal:
            raise access.refused(refusal, project) from None
        return await check_secrets(access, compiled.asked.secrets, project, self._capabilities)

    def _check(self, submission: Submission) -> None:
        limits = self._limits
        if _size(submission) > limits.document_bytes:
            raise limit_exceeded("document_bytes", "the workflow file is larger than", limits.document_bytes)
        if submission.format not in FORMATS:
            raise Refusal(
                f"unknown workflow file format {submission.format[:40]!r}",
                field="format",
                hint=f"use one of {', '.join(FORMATS)}",
            )
        if submission.base_dir and not submission.base_dir.startswith("/"):
            raise Refusal("base_dir must be an absolute path", field="base_dir")
        if "\0" in submission.base_dir:
            raise Refusal("base_dir must not contain a NUL character", field="base_dir")
        if len(submission.labels) > limits.labels_count:
            raise limit_exceeded("labels_count", "the number of labels exceeds", limits.labels_count)
        for name, value in submission.labels.items():
            check_name(name, "labels", limits)
            check_name(value, "labels", limits)
        check_code_fields(submission)
        check_name(submission.key, "key", limits)
        check_name(submission.filename, "filename", limits)
        for path in submission.documents:
            check_name(path, "documents", limits)
        duplicates = submission.params.keys() & submission.params_text.keys()
        if duplicates:
            raise Refusal(f"parameter {min(duplicates)} is set in both params and params_text", field="params")
        if len(msgspec.json.encode([submission.params, submission.params_text])) > limits.params_bytes:
            raise limit_exceeded("params_bytes", "the parameters are larger than", limits.params_bytes)

    async def _compile(self, submission: Submission, team: str) -> _Compiled:
        digest = _source_digest(submission)
        compiled = self._cache_get(submission, digest)
        if compiled is not None:
            return compiled
        size = _size(submission)
        # Sub-workflows and aliases can make a small file expensive, so it is compiled inline only if it has neither.
        if size <= self._limits.compile_inline_bytes and not _EXPANDS.search(submission.source):
            return self._cache_put(submission, _compile(submission, digest, self._capabilities))
        is_huge = size > self._limits.compile_thread_bytes
        async with self._compile_slot(is_huge, team):
            compiled = self._cache_get(submission, digest)  # another request may have compiled it by now
            if compiled is None:
                worker_output = await _compile_in_subprocess(submission) if is_huge else None
                compiled = await _compile_in_thread(submission, digest, self._capabilities, worker_output)
                self._cache_put(submission, compiled)
        return compiled

    @asynccontextmanager
    async def _compile_slot(self, is_huge: bool, team: str) -> AsyncIterator[None]:
        lock = self._team_locks.get((is_huge, team))
        if lock is None:
            lock = self._team_locks[is_huge, team] = anyio.Lock()
        async with lock, self._compile_limiters[is_huge]:
            yield

    def _cache_get(self, submission: Submission, digest: str) -> _Compiled | None:
        for by_params in (False, True):
            key = _cache_key(submission, digest, by_params)
            if key in self._compiled:
                self._compiled.move_to_end(key)
                return self._compiled[key]
        return None

    def _cache_put(self, submission: Submission, compiled: _Compiled) -> _Compiled:
        """Cache a compiled workflow, evicting the least recently used entries as needed.

        A workflow larger than the whole cache is not stored.
        """
        key = _cache_key(submission, compiled.source_digest, compiled.by_params)
        if key not in self._compiled and compiled.kept_bytes <= self._limits.compile_cache_bytes:
            self._compiled[key] = compiled
            self._cached_bytes += compiled.kept_bytes
            while self._cached_bytes > self._limits.compile_cache_bytes:
                self._cached_bytes -= self._compiled.popitem(last=False)[1].kept_bytes
        return compiled

    async def submit_all(
        self, access: Access, submissions: list[Submission | FfdError]
    ) -> list[SubmitResult | FfdError]:
        """Submit a batch of workflows, and return a result or an error for each one.

        All submissions are validated first and then queued together, in order, so that they can share a commit. Raises
        `Refusal` (`limit`) if the batch has too many entries.
        """
        if len(submissions) > self._limits.submits_count:
            raise limit_exceeded(
                "submits_count", "the number of workflows in the batch exceeds", self._limits.submits_count
            )
        results: list[SubmitResult | FfdError] = []
        commands: list[tuple[int, Submit]] = []
        # Each entry counts as a request of the team: half for compiling it, and half for starting it.
        wait_for_turn = partial(self._rates.wait_for_turn, access.team, cost=0.5, max_wait_s=math.inf)
        for submission in submissions:
            await wait_for_turn()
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
            for index, command in commands:
                await wait_for_turn()
                group.start_soon(self._submit_into, access, command, results, index)
        return results

    async def _submit_into(
        self, access: Access, command: Submit, results: list[SubmitResult | FfdError], index: int
    ) -> None:
        prepared = results[index]
        assert isinstance(prepared, SubmitResult)
        try:
            results[index] = await self.ask(access, command, prepared)
        except FfdError as error:
            results[index] = error


def _project_of(submission: Submission, spec: Spec) -> str:
    return submission.project or spec.project or submission.default_project or DEFAULT_PROJECT


def _cache_key(submission: Submission, source_digest: str, by_params: bool) -> tuple[str, ...]:
    """Return a submission's key in the cache of compiled workflows.

    The key includes the file name because it can determine the workflow's name, and the project because the runtime
    may adjust resource requests for it. If `by_params` is true, the key also includes the parameter values. Use that
    for a file whose compiled form depends on its parameters.
    """
    key = (source_digest, submission.format, submission.filename, submission.project, submission.default_project)
    if not by_params:
        return key
    params = msgspec.json.encode([submission.params, submission.params_text], order="sorted")
    return (*key, sha256(params).hexdigest())


def _size(submission: Submission) -> int:
    return len(submission.source) + sum(map(len, submission.documents.values()))


def _source_digest(submission: Submission) -> str:
    """Hash the workflow file together with its sub-workflow files."""
    digest = sha256(submission.source)
    for path, text in sorted(submission.documents.items()):
        digest.update(sha256(path.encode()).digest() + sha256(text).digest())
    return digest.hexdigest()


def _compile_params(submission: Submission) -> Given:
    """Bundle the submission's typed and string-valued parameters into the form that the workflow compiler accepts."""
    return Given(submission.params, submission.params_text)


async def _compile_in_subprocess(submission: Submission) -> bytes:
    """Compile the workflow file in a subprocess, and return the encoded result."""
    request = compile_worker.encode_request(
        submission.source, submission.filename, submission.format, _compile_params(submission), submission.documents
    )
    process = await anyio.run_process(compile_worker.COMMAND, input=request, check=False, stderr=None)
    if process.returncode:
        raise Unavailable(
            f"the process compiling the workflow file exited with code {process.returncode}",
            hint="try again; if the error persists, the daemon's host may have too little memory for a file this large",
        )
    return process.stdout


async def _compile_in_thread(
    submission: Submission, source_digest: str, capabilities: Capabilities, worker_output: bytes | None
) -> _Compiled:
    """Compile the workflow file in a thread, which stops early if the request is cancelled or times out."""
    has_ended = False

    def checkpoint() -> None:
        if has_ended:
            raise Unavailable("the request ended before its workflow file was compiled")

    work = partial(_compile, submission, source_digest, capabilities, worker_output, True, checkpoint)
    try:
        return await anyio.to_thread.run_sync(work, abandon_on_cancel=True)
    finally:
        has_ended = True


def _compile(
    submission: Submission,
    source_digest: str,
    capabilities: Capabilities,
    worker_output: bytes | None = None,
    keeps_row: bool = False,
    checkpoint: Callable[[], None] | None = None,
) -> _Compiled:
    """Compile a submission and build its entry for the cache of compiled workflows.

    Args:
        worker_output: The result from a compiler subprocess. If given, it is decoded instead of compiling again.
        keeps_row: Whether the entry also keeps the workflow definition in encoded form. The daemon can then store the
            definition without encoding it again.
        checkpoint: Called often during the work, which it can abandon by raising an exception.
    """
    if worker_output is None:
        compiled = compile_source(
            submission.source,
            submission.filename,
            submission.format,
            given=_compile_params(submission),
            documents=submission.documents,
            checkpoint=checkpoint,
        )
        spec, faults, warnings, by_params = compiled.spec, compiled.faults, compiled.warnings, compiled.by_params
        row = msgspec.msgpack.encode(spec)
    else:
        result = msgspec.msgpack.decode(worker_output, type=compile_worker.Answer)
        spec, faults, warnings, by_params, row = (
            result.spec(),
            result.faults,
            result.warnings,
            result.by_params,
            result.row,
        )
    if spec is None:
        raise DocumentRefusal(faults, submission.filename)
    templated = tenant_policy.with_templates(spec, capabilities)
    templated = tenant_policy.with_adjusted_resources(templated, _project_of(submission, spec), capabilities)
    if templated is not spec:
        spec, row = templated, msgspec.msgpack.encode(templated)
    if len(row) > STORED_BYTES:
        message = (
            f"the compiled workflow takes {len(row)} bytes, but the maximum is {STORED_BYTES} (limit stored_bytes)"
        )
        raise DocumentRefusal((Fault(message, hint="split the workflow", code="limit"),), submission.filename)
    kept_bytes = max(_size(submission), len(row))  # sub-workflows can make the spec far larger than its source
    return _Compiled(
        spec,
        sha256(row).hexdigest(),
        source_digest,
        kept_bytes,
        warnings,
        capability_warnings(spec, capabilities),
        by_params,
        tenant_policy.requested_resources(spec),
        cache_file_paths(spec),
        shared_files_warnings(spec),
        local_files(spec, capabilities.runs_images),
        any(task.resolves_python for task in (*spec.tasks, *spec.finally_tasks)),
        staging_needs(spec, capabilities),
        tuple(dict.fromkeys(name for task in (*spec.tasks, *spec.finally_tasks) for name in task.approve)),
        row if keeps_row or len(row) > SMALL_SPEC_BYTES else b"",
    )


def _submitted_params(spec: Spec, submission: Submission) -> dict[str, Any]:
    """Return the submission's `params` and `params_text` merged into one dict.

    The strings in `params_text` are converted to their declared types. The values in `params` are not validated here.
    """
    if not submission.params_text:
        return submission.params
    declared = tuple(param for param in spec.params if param.name in submission.params_text)
    texts = {param.name: submission.params_text[param.name] for param in declared}
    typed = resolve_params(msgspec.structs.replace(spec, params=declared), texts, from_text=True)
    return {**submission.params_text, **submission.params, **typed}


def _payload_digest(submission: Submission, source_digest: str, project: str) -> str:
    """Hash a submission, to detect an idempotency key that is reused for a different request.

    The file name is not part of the hash.
    """
    payload = [
        source_digest,
        submission.format,
        project,
        submission.priority,
        submission.code or submission.base_dir,
        submission.params,
        submission.params_text,
        submission.labels,
    ]
    payload += ["no_cache"] if submission.no_cache else []  # omitted when false, to match older digests
    return sha256(msgspec.json.encode(payload, order="sorted")).hexdigest()
