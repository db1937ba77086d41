"""Give a run's attempts the environment variables of the terminal that submitted it or retried it after its end.

A temporary or background daemon writes them to `<state>/variables/<workflow>` before the run is committed. Every later
daemon uses that file, so that all attempts agree, and deletes it when the run ends. A lasting daemon saves none,
and only warns of those that differ from its own.

The values may be secret, so they never reach the core, the store, a log or a response.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ffd._daemon.dependencies import Dependencies
from ffd._daemon.execution.launch_secrets import SecretValues
from ffd._daemon.execution.variable_warnings import difference_warnings, gpu_list_warnings
from ffd._host.atomic_file import replace_file
from ffd._host.variables import inheritable, slurm_settings
from ffd.core.commands import Accepted, Answer, AnyCommand, Done, Retry, Submit
from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.errors import FfdError, Unavailable
from ffd.plugins._interfaces.records import Attachment, Changes

Ask = Callable[[AnyCommand, Attachment | None], Awaitable[Answer]]
UNSAVED_WARNING = "your variables could not be saved, so tasks lose them if another daemon takes over"


class SubmitterEnvs:
    """The submitters' environment variables for all unfinished runs. `live` contains the IDs of those runs.

    Attributes:
        obstacles: An error message for each attempt that cannot start because its run's variables are unreadable.
    """

    def __init__(self, deps: Dependencies, live: Container[int]) -> None:
        self._deps = deps
        self._live = live
        self._files: dict[int, Path] = {}
        self._unsaved: dict[int, dict[str, str]] = {}  # the variables that could not be written
        self.obstacles: dict[AttemptId, str] = {}

    def recover(self) -> None:
        """Scan `<state>/variables`: remember the files of unfinished runs, and delete all others as leftovers."""
        if self._deps.variables_dir is None:
            return
        for path in self._deps.variables_dir.glob("*"):
            if path.name.isdecimal() and int(path.name) in self._live:
                self._files[int(path.name)] = path
            else:
                with suppress(OSError):
                    path.unlink()

    async def ask(self, ask: Ask, command: Submit | Retry, attachment: Attachment | None) -> Answer:
        """Send a command to the core with the function `ask`, after removing the submitter's variables from it.

        If the core accepts the command, a temporary or background daemon saves the variables for the run's attempts.
        The answer to a submission also gets warnings about variables that its tasks will not receive.

        `attachment` builds records, such as an audit entry, to store in the same commit as the command.
        """
        variables = command.submitter_env
        command = replace(command, submitter_env={})
        directory = self._deps.variables_dir
        runtime = self._deps.settings.daemon.runtime
        is_kept = self._deps.lifetime != "lasting"
        if directory is None or runtime not in ("local", "slurm"):
            return await ask(command, attachment)

        def save_before_commit(answer: Answer | FfdError | None) -> Changes:
            if is_kept and isinstance(answer, Accepted | Done) and not answer.duplicate:
                self._save(directory, answer.workflow, inheritable(variables) | slurm_settings(variables))
            return attachment(answer) if attachment else {}

        answer = await ask(command, save_before_commit)
        if not isinstance(command, Submit) or not isinstance(answer, Accepted):
            return answer
        warnings = answer.warnings
        if answer.workflow in self._unsaved:
            warnings += (UNSAVED_WARNING,)
        if not is_kept:
            warnings += difference_warnings(command.spec, variables, os.environ)
        if runtime == "local":
            warnings += gpu_list_warnings(command.spec, variables, os.environ, is_lasting=not is_kept)
        return replace(answer, warnings=warnings)

    def _save(self, directory: Path, workflow: int, variables: dict[str, str]) -> None:
        """Write a run's variables to its file in `directory`, unless the run has already ended.

        If the write fails, log the error and keep the variables in memory, because the core has already accepted the
        run.
        """
        if workflow not in self._live:
            return
        path = self._files[workflow] = directory / str(workflow)
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(path, msgspec.json.encode(variables), durable=True, mode=0o600)
        except OSError as error:
            self._unsaved[workflow] = variables
            self._deps.log.error("cannot save the variables of a run", path=str(path), reason=error.strerror)
        else:
            self._unsaved.pop(workflow, None)

    def add_to(self, launch: Launch) -> Launch:
        """Return `launch` with its run's variables, if it has any. Raise Unavailable while they are unreadable."""
        workflow = launch.attempt.workflow
        path = self._files.get(workflow)
        if path is None or launch.report_only:
            return launch
        try:
            variables = self._unsaved.get(workflow) or msgspec.json.decode(path.read_bytes(), type=dict[str, str])
        except (OSError, ValueError, msgspec.DecodeError):
            reason = f"cannot read the run's variables from {path}; cancel the run, and then use `ffd retry`"
            self.obstacles[launch.attempt] = reason
            raise Unavailable(reason) from None
        self.obstacles.pop(launch.attempt, None)
        return replace(launch, submitter_env=SecretValues(variables))

    def forget(self, workflow: int) -> None:
        """Delete the variables of a run that has ended, unless a retry has already reopened it."""
        if workflow in self._live or workflow not in self._files:
            return
        self._unsaved.pop(workflow, None)
        with suppress(OSError):  # The next daemon tries again.
            self._files.pop(workflow).unlink()
