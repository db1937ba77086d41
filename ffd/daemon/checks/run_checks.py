"""Call the checks of users' files at each moment of a run. The package's docstring lists the checks of each moment.

`backend.command_sender` calls `at_submission` and `at_retry`. In `execution`, the launcher calls `before_launch`, and
the artifact checker calls `before_hit`. `edited_files` holds back an exit for `after_exit` if `concerns` asks for that.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from ffd.core.commands import Restart, Retry, Submit
from ffd.core.effects import CheckArtifacts, Launch
from ffd.core.model import Workflow
from ffd.core.reports import AnyReport, ChangedReads, DoubtFound, ReplicaExited, WarningFound
from ffd.core.workflow.files.written_paths import planned_row
from ffd.daemon.checks.awaited_files import check_awaited_files
from ffd.daemon.checks.cached_results import FindStale
from ffd.daemon.checks.checkpoint_aliases import CheckpointAliases
from ffd.daemon.checks.checkpoint_links import CheckpointLinks
from ffd.daemon.checks.edited_files import EditedFilesCheck
from ffd.daemon.checks.edited_scripts import edited_scripts
from ffd.daemon.checks.file_digests import current_digests
from ffd.daemon.checks.named_data import NamedData
from ffd.daemon.checks.overwritten_models import OverwrittenModelsCheck
from ffd.daemon.checks.reader import FileReader, unread_text
from ffd.daemon.checks.submitted_files import SubmittedFiles
from ffd.daemon.checks.submitted_sources import SubmittedSources
from ffd.daemon.dependencies import Dependencies
from ffd.plugins.interfaces.records import Attachment

if TYPE_CHECKING:
    from ffd.daemon.loaded_term import LoadedTerm


class RunChecks:
    """The checks of one leader term."""

    def __init__(self, deps: Dependencies, term: LoadedTerm) -> None:
        self._deps = deps
        self._term = term
        self._reader = reader = FileReader()
        self._links = CheckpointLinks(deps, term.state, reader)
        self._models = OverwrittenModelsCheck(term.state, reader)
        self.sources = SubmittedSources(deps, term.state, reader, term.records)
        self._aliases = CheckpointAliases(reader)
        self.records = SubmittedFiles(deps, term.state, reader, self.sources)
        self.named_data = NamedData(
            deps, term.state, reader, self.records, self.sources, term.blobs.read, term.submitter_envs
        )
        self.exits = EditedFilesCheck(term.state, deps.settings.limits, term.inbox.report, reader, self)

    async def at_submission(
        self, command: Submit, attachment: Attachment | None, received_ms: float
    ) -> Attachment | None:
        """Return `attachment`, extended to save the record of the run's files."""
        skips_data = bool(command.after)
        return await self.records.record(
            command.spec, command.params, command.base_dir, attachment, skips_data, received_ms=received_ms
        )

    async def with_checkpoint_aliases(self, command: Submit) -> Submit:
        if not self.records.is_enabled:  # Pods do not see the daemon's files.
            return command
        row = planned_row(command, self._term.state.now_ms)
        return replace(command, checkpoint_aliases=await self._aliases.find(self._term.reads, command.spec, row))

    async def at_retry[Redo: (Retry, Restart)](self, command: Redo, row: Workflow) -> tuple[Redo, list[str]]:
        """Add the state of a run's files to a retry or a restart. Also return the paths that did not answer."""
        updated = command.mended if isinstance(command, Retry) else command.spec
        if not command.code and (updated or isinstance(command, Retry)):
            digests = await current_digests(self._reader, row, updated, self._deps.settings.limits)
            command = replace(command, file_digests=digests)
        if self.records.is_enabled:
            reads = self._term.reads
            spec = updated or await reads.read(row.id, lambda state: state.workflows[row.id].dag.spec)
            updated_row = replace(row, params=row.params | command.given)
            command = replace(command, checkpoint_aliases=await self._aliases.find(reads, spec, updated_row))
        edited, unread = await edited_scripts(self._reader, self._term.reads, self.records, self.sources, row, updated)
        return replace(command, edited_scripts=edited), unread

    async def before_launch(self, launch: Launch) -> Launch:
        """Report the doubts and warnings about an attempt, and return the launch to send to the runtime."""
        term = self._term
        attempt = launch.attempt
        awaited = await check_awaited_files(self._reader, term.state, term.reads, self._deps.store, launch)
        used_up = await self.named_data.cached_results.before_launch(launch)
        for failure in (awaited, used_up):
            if isinstance(failure, ReplicaExited):
                await term.inbox.report([replace(failure, rank=rank) for rank in range(len(launch.places))])
                return replace(launch, report_only=True)  # The runtime then starts nothing.
        launch, edit_doubts, unread = await self.records.check(launch)
        found = [
            *(DoubtFound(attempt, doubt) for doubt in (term.submitter_envs.doubt_about(launch), *edit_doubts) if doubt),
            term.submitter_envs.warning_about(launch),
            self.records.warning_about(launch),
            awaited,
            used_up,
        ]
        if unread:
            found.append(WarningFound(attempt, "unchecked files", unread_text(sorted(set(unread)))))
        if any(found):
            await term.inbox.report([each for each in found if each])
        return launch

    def concerns(self, report: AnyReport) -> bool:
        """Return whether a report must wait for `after_exit`."""
        if type(report) is not ReplicaExited or not self.records.is_enabled:
            return False
        is_due = self._models.note_exit(report) | self.sources.is_launched(report.attempt)
        return is_due or self._links.concerns(report) or self.named_data.concerns(report)

    async def after_exit(self, reports: list[AnyReport]) -> list[AnyReport]:
        """Complete the reports. The doubts about them come first, because an exit may end its run."""
        found = await self.sources.after_exits([report for report in reports if type(report) is ReplicaExited])
        for report in reports:
            if type(report) is ReplicaExited:
                found += await self._links.link(report)
                found += await self._models.find_doubts(report)
        return found + await self.named_data.record(reports)

    async def before_hit(self, check: CheckArtifacts, find_stale: FindStale) -> dict[int, ChangedReads]:
        """Compare the recorded files of cached results, and return the findings by item."""
        return await self.named_data.cached_results.changes(check, find_stale) if self.records.is_enabled else {}

    def forget(self, workflow: int) -> None:
        self._term.submitter_envs.forget(workflow)
        self.records.forget(workflow)
        self.sources.forget(workflow)
        self.named_data.forget(workflow)
