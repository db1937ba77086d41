"""Handle submissions: check the request, resolve its parameters and send a `Submit` command to the engine.

`submission_compiler` compiles the workflow file into its definition, the spec. `access` stands for the caller: it
checks their permissions and gives them the engine.

Tasks get the user's files from one of two places, or not at all:

* A code snapshot. `code` is its digest, or "" for none. The client first sends a dry run to learn which files to
  upload. In that dry run, `code` is still "", or `PENDING_CODE` if the user named a directory with --code.
* `base_dir`, the directory on the daemon's machine from which the user submits.
"""

from __future__ import annotations

import math
from functools import partial
from hashlib import sha256
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

import anyio
import anyio.to_thread
import msgspec

from ffd._api.access import Access, Change
from ffd._api.auth import inherited_env
from ffd._api.auth.roles import subject_warnings
from ffd._api.auth.user_names import case_warnings
from ffd._api.connections.rate_limits import RateLimits
from ffd._api.limits import ApiLimits, check_name, limit_exceeded
from ffd._api.submit.capability_warnings import RESOLVED_BY_CODE
from ffd._api.submit.code_snapshots import SnapshotReader, check_code_fields, code_request, missing_snapshot_error
from ffd._api.submit.item_checkpoints import item_checkpoint_doubts
from ffd._api.submit.job_scripts import read_head
from ffd._api.submit.leftover_checkpoints import leftover_warnings, old_checkpoint_doubts
from ffd._api.submit.secret_checks import check_secrets
from ffd._api.submit.staging_checks import check_staging
from ffd._api.submit.submission_compiler import CompiledFile, SubmissionCompiler, source_bytes, submitted_project
from ffd._api.submit.task_environments import with_image_ids
from ffd._api.submit.unkeyed_files import UnkeyedFiles
from ffd._web.links import page_url
from ffd.core._document import cache_file_paths, render, resolve_params
from ffd.core._document.cache import ADD_CODE_HINT
from ffd.core._document.params import number_warnings
from ffd.core._text import doubt_text
from ffd.core._workflow.doubts import MAX_TEXT_CHARS, Doubts, new_doubt
from ffd.core._workflow.prebuilt import PrebuiltWorkflow
from ffd.core.commands import Accepted, Submit
from ffd.core.model import _Doubt
from ffd.core.spec import Spec
from ffd.errors import FfdError, Refusal
from ffd.plugins._secrets.values import MissingSecretWarning
from ffd.plugins._support import tenant_policy
from ffd.plugins.ports import Auth, Capabilities
from ffd.protocol.shapes import PENDING_CODE, Submission, SubmitResult

if TYPE_CHECKING:
    from ffd.sdk._code.archive import Archive

ONE_LINE_FILENAME = "<command>"  # what clients call the workflow file that they build for `-- COMMAND`
FORMATS = ("auto", "yaml", "json")
NO_BASE_DIR_WARNING = (
    "tasks with `cache.files` are not cached: the submission has no `base_dir` to locate the files; "
    "add `code: .` to send them"
)
SAME_CODE_WARNING = (
    "the updated file has no `code`, so the workflow keeps its code snapshot; to send your edits, use --code"
)


class _FileFindings(NamedTuple):
    """The result of examining the files that a workflow's tasks use."""

    warnings: tuple[str, ...]
    digests: dict[str, str]  # the hashes of the tasks' `cache.files`
    python_modules: tuple[str, ...] = ()  # modules that may exist only on the client, which checks them


class Submitter:
    """The handler for a server's workflow submissions."""

    def __init__(
        self,
        limits: ApiLimits,
        capabilities: Capabilities,
        rates: RateLimits | None = None,
        *,
        auth: Auth | None = None,
        public_url: str = "",
    ) -> None:
        self._public_url = public_url  # the base of links to the web interface
        self._auth = auth  # used to check the names of approvers
        self._limits = limits
        self._rates = rates or RateLimits(limits)
        self._capabilities = capabilities  # the features that the runtime supports
        self._snapshots = SnapshotReader(limits)
        self._unkeyed_files = UnkeyedFiles(self._snapshots, capabilities.has_files)
        self._compiler = SubmissionCompiler(limits, capabilities)

    async def submit(self, access: Access, submission: Submission) -> SubmitResult:
        """Submit a workflow and return once it is stored durably.

        Raises:
            DocumentRefusal: If the workflow file is invalid.
            Refusal: If the request is rejected for another reason (`limit`, `invalid`, `forbidden` or `conflict`).
        """
        result, command = await self.prepare(access, submission)
        if command is None:
            return result
        return await self.ask(access, command, result)

    async def prepare(self, access: Access, submission: Submission) -> tuple[SubmitResult, Submit | None]:
        """Validate and compile a submission, and build the command that starts it. `ask` then sends the command.

        Returns `(result, command)`. `result` has the project and the warnings, but no workflow ID or handle yet.
        For a dry run, `command` is None, and `result.code` tells the client which files to upload, if any.
        """
        self._check_request(submission)
        compiled = await self._compiler.compile(submission, access.team)
        params = resolve_params(compiled.spec, _submitted_params(compiled.spec, submission))
        project = access.check_project(submitted_project(submission, compiled.spec))
        warnings = await self._check_new_workflow(access, submission, compiled, project, params)

        # Complete the spec, and check the files that the tasks use.
        code = submission.code
        base_dir = self._base_dir_for_tasks(submission, compiled.spec)
        if compiled.has_python and not _awaits_upload(compiled.spec, code):
            compiled = await self._with_python_files(access, compiled, project, code)
        files = await self._examine_files(access, compiled, project, code, base_dir)
        warnings += files.warnings
        snapshot = code if _is_uploaded(code) else ""
        if found := await self._unkeyed_files.find(access, compiled.spec, project, params, snapshot, base_dir):
            compiled = await anyio.to_thread.run_sync(_with_spec, compiled, found.spec)
            warnings += found.warnings
        warnings += await self._script_warnings(access, compiled, project, code, base_dir)
        doubts = await self._checkpoint_doubts(access, compiled.spec, project, params, snapshot, bool(base_dir))
        warnings += tuple(doubt_text(doubt.task, (), doubt.text) for doubt in doubts)
        if not submission.dry_run:
            compiled = await self._with_image_ids(compiled)

        command = await _build_command(access, submission, compiled, project, params, base_dir, files.digests, doubts)
        check_name(command.after, "after", self._limits)
        if compiled.staging.has_roles or (command.after and submission.dry_run):
            # Reject gang roles that can never fit the cluster, and an unknown run in `after`. The engine would too,
            # but it never sees a dry run or a new schedule.
            await access.engine.check_fit(command)

        result = SubmitResult(
            workflow=0, handle="", project=project, warnings=warnings, python_modules=files.python_modules
        )
        if not submission.dry_run:
            return result, command
        if _uses_snapshot(compiled.spec, code):
            result = msgspec.structs.replace(result, code=code_request(compiled.spec, self._limits))
        return result, None

    async def _check_new_workflow(
        self, access: Access, submission: Submission, compiled: CompiledFile, project: str, params: dict[str, Any]
    ) -> tuple[str, ...]:
        """Check that the workflow can run in `project`, and return warnings about its definition and parameters.

        Raises `Refusal` if it uses something that the project may not, or if its tasks could not get their code or
        input artifacts.
        """
        secret_warnings, _ = await self._check_policy(access, compiled, project)
        uses_snapshot = _uses_snapshot(compiled.spec, submission.code)
        if uses_snapshot and not submission.code and not submission.dry_run:
            raise missing_snapshot_error()

        warnings = _compiler_warnings(compiled, submission.filename, uses_snapshot)
        warnings += secret_warnings
        warnings += await self._approver_warnings(access, compiled.approvers)
        warnings += number_warnings(compiled.spec, submission.params_text)
        warnings += await check_staging(
            access.engine, self._capabilities, compiled.staging, project, params, uses_snapshot, submission.dry_run
        )
        return warnings

    async def _checkpoint_doubts(
        self,
        access: Access,
        spec: Spec,
        project: str,
        params: dict[str, Any],
        snapshot: str,
        in_submit_dir: bool = False,
    ) -> Doubts:
        """Return the doubts about fan-outs whose items may resume from each other, or from a file in `snapshot`."""
        doubts = item_checkpoint_doubts(spec, params, in_submit_dir)
        if snapshot:
            doubts += await old_checkpoint_doubts(self._snapshots, access.engine, project, snapshot, spec)
        return doubts

    async def _approver_warnings(self, access: Access, approvers: tuple[str, ...]) -> tuple[str, ...]:
        """Return warnings about the names in the tasks' `approve` fields that may match no user or group."""
        return subject_warnings(self._auth, approvers) + await case_warnings(access.engine, self._auth, approvers)

    def _base_dir_for_tasks(self, submission: Submission, spec: Spec) -> str:
        """Return the user's directory if the tasks run in it, or "" if they cannot see it or run in a snapshot."""
        tasks_see_daemon_files = self._capabilities.has_files
        if tasks_see_daemon_files and not _uses_snapshot(spec, submission.code):
            return submission.base_dir
        return ""

    async def _examine_files(
        self, access: Access, compiled: CompiledFile, project: str, code: str, base_dir: str
    ) -> _FileFindings:
        """Return the hashes of the tasks' `cache.files`, and warnings about the files that the tasks use.

        The files are in the snapshot `code`, or else in `base_dir`. If there is neither, also return the Python modules
        that the tasks run, so that the client can warn about local ones that it has not sent.

        The result is empty until a required snapshot is uploaded.
        """
        engine = access.engine
        if _is_uploaded(code):
            digests = await self._snapshots.digests(engine, project, code, compiled.cache_files)
            warnings = await leftover_warnings(self._snapshots, engine, project, code, compiled.spec)
            return _FileFindings(warnings, digests)
        if _awaits_upload(compiled.spec, code):
            return _FileFindings(warnings=(), digests={})
        if base_dir:
            digests = {}
            if compiled.cache_files:
                digests = await engine.file_digests(base_dir, compiled.cache_files)
            return _FileFindings(compiled.shared_dir_warnings, digests)

        # The tasks get none of the user's files, so warn about the files that they seem to need.
        warnings = compiled.local_files.warnings
        if compiled.cache_files and self._capabilities.has_files:
            warnings += (NO_BASE_DIR_WARNING,)
        return _FileFindings(warnings, digests={}, python_modules=compiled.local_files.modules)

    async def compile_update(self, access: Access, submission: Submission, ref: str, project: str) -> Change:
        """Compile an updated workflow file (`submission`) for retrying the existing workflow `ref`.

        Returns the compiled definition, its code snapshot and only the newly submitted parameters. The core later
        merges these parameters with the existing ones.

        `project` serves only to look up `ref`. The file is checked against the workflow's own project.
        """
        self._check_request(submission)
        workflow_id = await access.locate(ref, project, to_change=True)
        # A workflow that inherits the daemon's environment may be changed only by the daemon's own user.
        await inherited_env.check_workflow(access, workflow_id)
        merged = await _with_existing_values(access, submission, ref, project)
        own_project = merged.project
        compiled = await self._compiler.compile(merged, access.team)

        await _check_same_after(access, workflow_id, compiled.spec)
        warnings, missing_secrets = await self._check_policy(access, compiled, own_project)
        new_params = _submitted_params(compiled.spec, submission)
        warnings += number_warnings(compiled.spec, submission.params_text)
        warnings += await self._approver_warnings(access, compiled.approvers)

        # Use the new snapshot. If none was sent and the file asks for none, keep the workflow's current one.
        code, git_commit = submission.code, submission.code_commit
        if not code:
            if compiled.spec.code is not None:
                raise missing_snapshot_error()
            workflow = await access.workflow(ref, project)
            if workflow.code:
                code, git_commit = workflow.code, workflow.code_commit
                warnings += (SAME_CODE_WARNING,)

        # Complete the spec, and check the files that the tasks use.
        if compiled.has_python:
            compiled = await self._with_python_files(access, compiled, own_project, code)
        file_digests: dict[str, str] = {}
        if code:
            file_digests = await self._snapshots.digests(access.engine, own_project, code, compiled.cache_files)
        warnings += await check_staging(
            access.engine, self._capabilities, compiled.staging, own_project, new_params, has_code=bool(code)
        )
        compiled = await self._with_image_ids(compiled)
        params = {param.name: param.default for param in compiled.spec.params} | merged.params | new_params
        # An update has no `base_dir`. The runs of the daemon's own user have one, unless they have a snapshot.
        in_submit_dir = self._capabilities.has_files and access.is_daemon_user and not code
        doubts = await self._checkpoint_doubts(access, compiled.spec, own_project, params, code, in_submit_dir)
        doubts += _client_doubts(submission)
        return Change(compiled.spec, new_params, warnings, code, git_commit, file_digests, doubts, missing_secrets)

    async def code_update(self, access: Access, submission: Submission, ref: str, project: str) -> Change:
        """Build the update for a retry of the workflow `ref` that sends new code, but no workflow file.

        The stored definition is kept, but files such as requirements.txt and the tasks' `cache.files` are read again
        from the new snapshot. `project` serves only to look up `ref`.
        """
        from ffd._api.submit.python_files import with_python_files  # imported lazily because it loads the SDK

        self._check_request(submission)
        if submission.params or submission.params_text or submission.documents:
            raise Refusal("new params require `source`", field="source", hint="send the workflow file too")

        engine = access.engine
        workflow = await engine.workflow(await access.locate(ref, project, to_change=True))
        # A workflow that inherits the daemon's environment may be changed only by the daemon's own user.
        await inherited_env.check_workflow(access, workflow.id)
        if not workflow.code:
            message = f"{workflow.handle} has no code snapshot to replace"
            raise Refusal(message, code="conflict", field="code", hint="to add one, send the workflow file too")

        stored_spec = await engine.spec(workflow.id)

        def with_new_requirements(snapshot: Archive) -> Spec:
            return with_python_files(msgspec.convert(stored_spec, Spec), snapshot)

        spec = await self._snapshots.inspect(engine, workflow.project, submission.code, with_new_requirements)
        digests = await self._snapshots.digests(engine, workflow.project, submission.code, cache_file_paths(spec))
        doubts = await self._checkpoint_doubts(access, spec, workflow.project, workflow.params, submission.code)
        return Change(
            spec, code=submission.code, code_commit=submission.code_commit, file_digests=digests, doubts=doubts
        )

    async def _with_image_ids(self, compiled: CompiledFile) -> CompiledFile:
        """Add an ID of each task's container image to the spec, so that a changed image changes the cache key.

        Return `compiled` itself if the runtime cannot identify images.
        """
        identify = self._capabilities.identify_image
        if identify is None:
            return compiled
        return await anyio.to_thread.run_sync(lambda: _with_spec(compiled, with_image_ids(compiled.spec, identify)))

    async def _script_warnings(
        self, access: Access, compiled: CompiledFile, project: str, code: str, base_dir: str
    ) -> tuple[str, ...]:
        """Return warnings about the scripts that the tasks run, such as ignored #SBATCH lines.

        A script is in the workflow file, in the snapshot `code` or in `base_dir`. Files on the daemon's machine are
        read (with `read_head`) only for the user who runs the daemon, because a warning could reveal their contents.
        """
        scripts = compiled.scripts
        warnings = scripts.inline  # the warnings about scripts in the workflow file
        if not scripts.paths:
            return warnings

        def read_script(snapshot: Archive, path: str) -> bytes | None:
            is_outside_snapshot = path.startswith("/")
            if is_outside_snapshot and access.is_daemon_user:
                return read_head("/", path)
            return snapshot.read(path)

        if _is_uploaded(code):
            warnings += await self._snapshots.inspect(
                access.engine, project, code, lambda snapshot: scripts.warnings(partial(read_script, snapshot))
            )
        elif base_dir and access.is_daemon_user:
            warnings += await anyio.to_thread.run_sync(scripts.warnings, partial(read_head, base_dir))
        return warnings

    async def _with_python_files(self, access: Access, compiled: CompiledFile, project: str, code: str) -> CompiledFile:
        """Add to the spec the files that the tasks' `python` fields need, such as requirements.txt.

        They come from the snapshot `code`, which is "" if there is none. If no task needs any, return `compiled`.
        """
        from ffd._api.submit.python_files import with_python_files  # imported lazily because it loads the SDK

        def complete(snapshot: Archive | None) -> CompiledFile:
            spec = with_python_files(compiled.spec, snapshot)
            return compiled if spec is compiled.spec else _with_spec(compiled, spec)

        if code:
            return await self._snapshots.inspect(access.engine, project, code, complete)
        return await anyio.to_thread.run_sync(complete, None)

    async def ask(self, access: Access, command: Submit, prepared: SubmitResult) -> SubmitResult:
        """Send a prepared command to the core, and combine the response with the result of `prepare`."""
        answer = await access.ask(command)
        assert isinstance(answer, Accepted)
        warnings = prepared.warnings + answer.warnings
        modules = prepared.python_modules
        # There is no handle if a repeated idempotency key refers to a workflow that has been deleted.
        url = page_url(self._public_url, str(answer.workflow)) if answer.handle else ""
        return SubmitResult(
            workflow=answer.workflow,
            handle=answer.handle,
            project=answer.project,
            duplicate=answer.duplicate,
            warnings=warnings,
            code=None,
            python_modules=modules,
            url=url,
            unfit=answer.unfit,
        )

    async def _check_policy(
        self, access: Access, compiled: CompiledFile, project: str
    ) -> tuple[tuple[str, ...], dict[str, str]]:
        """Check that the project may use what the workflow requests. Return warnings and `Change.missing_secrets`.

        Resources such as volume claims and secrets need permission. Only the user who runs the daemon may give tasks
        the daemon's environment, which can hold credentials. A refusal is recorded in the audit log and raised.
        """
        if compiled.inherits_env:
            inherited_env.require_daemon_user(access, project)

        requested = compiled.asked
        all_but_secrets = msgspec.structs.replace(requested, secrets=frozenset())
        try:
            tenant_policy.check(all_but_secrets, project, self._capabilities)
        except Refusal as refusal:
            raise access.refused(refusal, project) from None
        warnings = await check_secrets(access, requested.secrets, project, self._capabilities)
        missing = {each.name: str(each) for each in warnings if isinstance(each, MissingSecretWarning)}
        return tuple(map(str, warnings)), missing

    def _check_request(self, submission: Submission) -> None:
        """Raise `Refusal` if a field of the request is invalid or exceeds a limit."""
        limits = self._limits
        if source_bytes(submission) > limits.document_bytes:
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

    async def submit_all(
        self, access: Access, submissions: list[Submission | FfdError]
    ) -> list[SubmitResult | FfdError]:
        """Submit a batch of workflows, and return a result or an error for each one.

        All submissions are validated first and then queued together, in order, so that they can share a commit. Raises
        `Refusal` (`limit`) if the batch has too many entries.

        The caller passes an error in place of an entry that it has already rejected. That error is the entry's result.
        """
        if len(submissions) > self._limits.submits_count:
            raise limit_exceeded(
                "submits_count", "the number of workflows in the batch exceeds", self._limits.submits_count
            )

        # Each entry counts as one request in the team's rate limit: half for compiling it, and half for starting it.
        wait_for_turn = partial(self._rates.wait_for_turn, access.team, cost=0.5, max_wait_s=math.inf)
        results: list[SubmitResult | FfdError] = []
        commands_by_index: dict[int, Submit] = {}
        for index, submission in enumerate(submissions):
            await wait_for_turn()
            if isinstance(submission, FfdError):
                results.append(submission)
                continue
            try:
                result, command = await self.prepare(access, submission)
            except FfdError as error:
                results.append(error)
                continue
            results.append(result)
            if command is not None:  # A dry run has no command.
                commands_by_index[index] = command

        # An entry with `after` may name an earlier entry, so it is sent alone, once the earlier ones are stored.
        for _, entries in groupby(commands_by_index.items(), key=lambda entry: entry[0] if entry[1].after else -1):
            async with anyio.create_task_group() as group:
                for index, command in entries:
                    await wait_for_turn()
                    group.start_soon(self._submit_into, access, command, results, index)
        return results

    async def _submit_into(
        self, access: Access, command: Submit, results: list[SubmitResult | FfdError], index: int
    ) -> None:
        """Send one command of a batch, and replace the prepared `results[index]` with the final result or the error."""
        prepared = results[index]
        assert isinstance(prepared, SubmitResult)
        try:
            results[index] = await self.ask(access, command, prepared)
        except FfdError as error:
            results[index] = error


def _uses_snapshot(spec: Spec, code: str) -> bool:
    """Return whether the tasks run in a code snapshot, because the request or the workflow file asks for one."""
    return bool(code) or spec.code is not None


def _is_uploaded(code: str) -> bool:
    """Return whether `code` is the digest of a snapshot, and not empty or a placeholder."""
    return code not in ("", PENDING_CODE)


def _awaits_upload(spec: Spec, code: str) -> bool:
    """Return whether the workflow's files cannot be read yet, as in the dry run before its snapshot is uploaded."""
    return _uses_snapshot(spec, code) and not _is_uploaded(code)


async def _check_same_after(access: Access, workflow: int, updated: Spec) -> None:
    """Raise `Refusal` if an updated workflow file names another run in `after`, which the workflow would ignore."""
    if updated.after and updated.after != (await access.engine.spec(workflow)).get("after"):
        raise Refusal("`after` cannot change once a run is submitted", field="after", hint="submit a new run")


async def _with_existing_values(access: Access, submission: Submission, ref: str, project: str) -> Submission:
    """Return `submission` with the project and the parameters of the workflow `ref`, which is looked up in `project`.

    The compiler needs them, because it evaluates some fields. A parameter that `submission` sets keeps its new value,
    whether that is typed (`params`) or text (`params_text`).
    """
    old_params = await access.non_default_params(ref, project)
    params = {name: value for name, value in old_params.items() if name not in submission.params_text}
    params.update(submission.params)
    own_project = await access.project_of(ref, project)
    return msgspec.structs.replace(submission, params=params, project=own_project)


def _compiler_warnings(compiled: CompiledFile, filename: str, uses_snapshot: bool) -> tuple[str, ...]:
    """Format the compiler's warnings, followed by warnings about features that the runtime lacks.

    If the workflow already uses a code snapshot, omit the warnings that advise sending one.
    """
    about_file = compiled.warnings
    about_runtime = compiled.lacking
    if uses_snapshot:
        about_file = tuple(warning for warning in about_file if not warning.hint.endswith(ADD_CODE_HINT))
        about_runtime = tuple(warning for warning in about_runtime if warning not in RESOLVED_BY_CODE)
    formatted = tuple(render(warning, None, filename) for warning in about_file)  # None omits the source lines.
    return formatted + about_runtime


def _client_doubts(submission: Submission) -> tuple[_Doubt, ...]:
    if not submission.doubt:
        return ()
    return (new_doubt("submission", submission.doubt[:MAX_TEXT_CHARS]),)


async def _build_command(
    access: Access,
    submission: Submission,
    compiled: CompiledFile,
    project: str,
    params: dict[str, Any],
    base_dir: str,
    digests: dict[str, str],
    doubts: Doubts,
) -> Submit:
    """Build the command that starts a workflow. A large workflow's graph is built here, off the event loop.

    `params` has all parameter values, including defaults. `digests` has the hashes of the tasks' `cache.files`.
    """
    payload_digest = _payload_digest(submission, compiled.source_digest, project)
    prebuilt = None
    encoded_spec = compiled.row  # If this is empty, the workflow is small and the core builds its graph.
    if encoded_spec and not submission.dry_run:
        prebuilt = await anyio.to_thread.run_sync(PrebuiltWorkflow, compiled.spec, encoded_spec)

    return Submit(
        by=access.principal.name,
        project=project,
        key=submission.key,
        payload_digest=payload_digest,
        spec=compiled.spec,
        spec_digest=compiled.spec_digest,
        params=params,
        priority=submission.priority,
        base_dir=base_dir,
        code=submission.code,
        code_commit=submission.code_commit,
        no_cache=submission.no_cache,
        file_digests=digests,
        given=tuple(sorted({*submission.params, *submission.params_text})),  # the parameters that the user set
        labels=submission.labels,
        draft=prebuilt,
        doubts=doubts + _client_doubts(submission),
        is_one_line=submission.filename == ONE_LINE_FILENAME,
        after=submission.after or compiled.spec.after,
    )


def _with_spec(compiled: CompiledFile, spec: Spec) -> CompiledFile:
    """Return a copy of `compiled` with a new spec, and with its digest, encoding and `cache.files` paths updated."""
    encoded = msgspec.msgpack.encode(spec)
    return msgspec.structs.replace(
        compiled,
        spec=spec,
        spec_digest=sha256(encoded).hexdigest(),
        row=encoded if compiled.row else b"",  # Keep the encoding only if the old one was kept.
        cache_files=cache_file_paths(spec),
    )


def _submitted_params(spec: Spec, submission: Submission) -> dict[str, Any]:
    """Return the submission's `params` and `params_text` merged into one dict.

    The strings in `params_text` are converted to their declared types. The values in `params` are not validated here.
    """
    if not submission.params_text:
        return submission.params

    # Give `resolve_params` only the parameters to convert, or it would require the others or add their defaults.
    declared = tuple(param for param in spec.params if param.name in submission.params_text)
    texts = {param.name: submission.params_text[param.name] for param in declared}
    typed = resolve_params(msgspec.structs.replace(spec, params=declared), texts, from_text=True)
    # Undeclared names stay in the result as text, so that later validation can reject them.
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
    if submission.no_cache:  # omitted when false, to match older digests
        payload.append("no_cache")
    if submission.after:
        payload.append({"after": submission.after})
    return sha256(msgspec.json.encode(payload, order="sorted")).hexdigest()
