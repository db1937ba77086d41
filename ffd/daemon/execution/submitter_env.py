"""Give a run's attempts the environment variables of the terminal that submitted it or retried it after its end.

| Daemon                             | The tasks that get them | They are                                           |
|------------------------------------|-------------------------|----------------------------------------------------|
| Temporary                          | All                     | The only source                                    |
| Lasting, without tokens or sign-on | All                     | Laid over the daemon's if a task has `inherit_env` |
| Shared                             | `sbatch` tasks          | Laid over the daemon's                             |

`Launch.inheritance` says how many of them a task inherits. A retry or repeat that brings no variables, as from a
browser, gets the daemon's. It is refused if the run had other values from its terminal.

The daemon writes them to `<state>/variables/<workflow>` before the run is committed. Every later daemon uses that file,
so that all attempts agree, and deletes it when the run ends.

The values may be secret, so they never reach the core, the store, a log or a response.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import suppress
from itertools import filterfalse
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ffd.core.commands import Accepted, Answer, AnyCommand, Done, Retry, Submit
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Doubt, Workflow
from ffd.core.packed_env import inherits_env
from ffd.core.reports import WarningFound
from ffd.core.spec import Spec, Task
from ffd.core.state.apply import State
from ffd.core.text import some
from ffd.core.workflow.doubts import new_doubt
from ffd.core.workflow.inheritance import inheriting_tasks
from ffd.core.workflow.one_line import is_one_line
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.execution import variable_warnings
from ffd.daemon.execution.inherited_keys import InheritedKeys
from ffd.daemon.execution.launch_secrets import SecretValues
from ffd.daemon.execution.variable_checksums import VariableChecksums
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.host.atomic_file import replace_file
from ffd.host.variables import BASIC_VARIABLES, GPU_LIST, SESSION_VARIABLE, inheritable, slurm_settings
from ffd.plugins.interfaces.records import Attachment, Changes

Ask = Callable[[AnyCommand, Attachment | None], Awaitable[Answer]]
UNSAVED_WARNING = "your variables could not be saved, so tasks lose them if another daemon takes over"
SBATCH_SUFFIX = ".sbatch"  # ends the name of a file whose variables only `sbatch` tasks get


class _Plan(NamedTuple):
    """Where the tasks of a run inherit from.

    Attributes:
        saved: The variables to save for the run, if any.
        is_for_sbatch: Whether only `sbatch` tasks get `saved`.
        from_submitter: The tasks that inherit all of `saved`.
        from_daemon: The tasks that inherit all of the daemon's variables instead.
    """

    saved: dict[str, str]
    is_for_sbatch: bool
    from_submitter: list[Task]
    from_daemon: list[Task]


class SubmitterEnvs:
    """The submitters' environment variables for all unfinished runs.

    Attributes:
        obstacles: An error message for each attempt that cannot start because its run's variables are unreadable.
        inherited_keys: The keys that notices must mask.
    """

    def __init__(self, deps: Dependencies, state: State) -> None:
        self._deps = deps
        self._state = state
        self._live = state.workflows
        self._directory = deps.local_state("variables")
        self._files: dict[int, Path] = {}
        self._unsaved: dict[int, dict[str, str]] = {}  # the variables that could not be written
        self._lost_names: dict[int, str] = {}  # the variables that a retry lacks, but the round before it had
        self.obstacles: dict[AttemptId, str] = {}
        self.inherited_keys = InheritedKeys(deps.local_state("key-checksums"), deps.entropy.random_bytes)

    def recover(self) -> None:
        """Scan `<state>/variables`: remember the files of unfinished runs, and delete all others as leftovers."""
        if self._deps.variables_dir is None:
            return
        _checksums(self._deps.variables_dir).prune(self._state.next_workflow)
        for path in self._deps.variables_dir.glob("*"):
            name = path.name.removesuffix(SBATCH_SUFFIX)
            if name.isdecimal() and int(name) in self._live:
                self._files[int(name)] = path
                if saved := _checksums(self._deps.variables_dir).load(int(name)):
                    self._lost_names[int(name)] = saved.lost_names
            else:
                with suppress(OSError):
                    path.unlink()

    async def ask(self, ask: Ask, command: Submit | Retry, attachment: Attachment | None) -> Answer:
        """Send a command to the core with the function `ask`, after removing the submitter's variables from it.

        If the core accepts the command, save the variables for the run's attempts. The answer to a submission also gets
        warnings about the variables in which its tasks differ from the submitter's terminal.

        `attachment` builds records, such as an audit entry, to store in the same commit as the command.
        """
        terminal = command.submitter_env
        command = replace(command, submitter_env={})
        directory = self._directory
        if directory is None:
            return await ask(command, attachment)

        def save_before_commit(answer: Answer | FfdError | None) -> Changes:
            if isinstance(answer, Accepted | Done) and not answer.duplicate:
                self._save(directory, answer.workflow, terminal)
            return attachment(answer) if attachment else {}

        answer = await ask(command, save_before_commit)
        if not isinstance(command, Submit) or not isinstance(answer, Accepted):
            return answer
        warnings = answer.warnings
        if answer.workflow in self._unsaved:
            warnings += (UNSAVED_WARNING,)
        warnings += self._daemon_warnings(self._plan(command.spec, command.inherits_terminal, terminal), terminal)
        if terminal and self._deps.settings.daemon.runtime == "local":
            is_lasting = self._deps.lifetime == "lasting" or self._deps.has_lasting_gpus
            warnings += variable_warnings.gpu_list_warnings(command.spec, terminal, os.environ, is_lasting)
        return replace(answer, warnings=warnings)

    def require_same_variables(self, row: Workflow, action: str, user: str) -> None:
        """Raise `Refusal` unless the daemon has the variables that a run had from its terminal.

        This is for a retry or a repeat (`action`) that brings no variables. Only the run's submitter sees names.
        """
        if self._directory is None or not row.inherits_terminal:
            return
        message = f"{row.handle} had the variables of a terminal, and this {action} would run without"
        if saved := _checksums(self._directory).load(row.id):
            differences = saved.compare(self._own_variables())
            names = sorted(filterfalse(SESSION_VARIABLE.fullmatch, differences.missing | differences.changed))
            if not names:
                return
            message += f" its {some(names, variable_warnings.NAMES_SHOWN)}" if user == row.by else " some of them"
        else:
            message += " them"
        command = "ffd retry" if action == "retry" else "ffd submit --from"
        hint = f"use `{command}` or `ffd web --local` on the daemon's machine, in a terminal with those variables"
        raise Refusal(message, code="conflict", field="submitter_env", hint=hint)

    def retry_warnings(
        self, row: Workflow, spec: Spec, again: Container[str], terminal: Mapping[str, str]
    ) -> tuple[str, ...]:
        """Name the variables that differ for the tasks `again`, if a retry of the ended run comes from `terminal`.

        `terminal` is empty for a client that sends no variables, whose retry gets the daemon's.
        """
        directory = self._directory
        if directory is None:
            return ()
        plan = self._plan(spec, row.inherits_terminal, terminal)
        plan = plan._replace(
            from_submitter=[task for task in plan.from_submitter if task.name in again],
            from_daemon=[task for task in plan.from_daemon if task.name in again],
        )
        inherited = plan.saved
        tasks = plan.from_submitter
        if not terminal or not tasks:
            inherited = self._own_variables()
            tasks = plan.from_submitter + plan.from_daemon
        differences = _checksums(directory).compare(row.id, inherited)
        warnings = variable_warnings.changed_since(tasks, differences, "retry", "the run", bool(terminal))
        return warnings + self._daemon_warnings(plan, terminal)

    def repeat_warnings(self, original: Workflow, command: Submit, terminal: Mapping[str, str]) -> tuple[str, ...]:
        """Name the variables in which a repeat from `terminal` differs from the run `original`."""
        if command.inherits_terminal and not terminal:
            self.require_same_variables(original, "repeat", command.by)
        plan = self._plan(command.spec, command.inherits_terminal, terminal)
        if self._directory is None or not plan.from_submitter:
            return ()
        differences = _checksums(self._directory).compare(original.id, plan.saved)
        tasks = plan.from_submitter
        return variable_warnings.changed_since(tasks, differences, "repeat", original.handle, bool(terminal))

    def _plan(self, spec: Spec, inherits_terminal: bool, terminal: Mapping[str, str]) -> _Plan:
        """Apply the table in the module's docstring to a run."""
        tasks = inheriting_tasks(spec, inherits_terminal)
        variables = _passed_on(terminal) if terminal else self._own_variables()
        if self._deps.lifetime != "lasting":
            return _Plan(variables, is_for_sbatch=False, from_submitter=tasks, from_daemon=[])
        is_own_job = bool(tasks) and is_one_line(spec) and not self._deps.settings.is_shared()
        if inherits_terminal or is_own_job:
            if any(inherits_env(task.env) for task in tasks):
                variables = self._own_variables() | variables
            return _Plan(variables, is_for_sbatch=False, from_submitter=tasks, from_daemon=[])
        from_submitter = [task for task in tasks if task.kind == "sbatch"]
        from_daemon = [task for task in tasks if task.kind != "sbatch"]
        saved = self._own_variables() | variables if from_submitter else {}
        return _Plan(saved, is_for_sbatch=True, from_submitter=from_submitter, from_daemon=from_daemon)

    def _own_variables(self) -> dict[str, str]:
        hidden = self._deps.credential_variables
        return {name: value for name, value in _passed_on(os.environ).items() if name not in hidden}

    def _daemon_warnings(self, plan: _Plan, terminal: Mapping[str, str]) -> tuple[str, ...]:
        """Name the variables in which a lasting daemon differs from the terminal, and say which values apply."""
        if self._deps.lifetime != "lasting" or not terminal:
            return ()
        warnings = variable_warnings.addition_warnings(plan.from_submitter, terminal, plan.saved)
        if plan.from_daemon:
            warnings += variable_warnings.difference_warnings(plan.from_daemon, terminal, os.environ)
        return warnings

    def _save(self, directory: Path, workflow: int, terminal: Mapping[str, str]) -> None:
        """Write a run's variables to its file in `directory`, unless the run needs none or has already ended.

        If the write fails, log the error and keep the variables in memory, because the core has already accepted the
        run.
        """
        if workflow not in self._live:
            return
        self._delete(workflow)  # A retry may have come before the file of the last round was deleted.
        live = self._live[workflow]
        plan = self._plan(live.dag.spec, live.row.inherits_terminal, terminal)
        if not plan.saved:
            return
        if plan.from_submitter or live.row.inherits_terminal:
            checksums = _checksums(directory)
            missing = checksums.compare(workflow, plan.saved).missing
            self._lost_names[workflow] = variable_warnings.relevant_names(missing, plan.from_submitter)
            checksums.save(workflow, plan.saved, self._deps.entropy.random_bytes(16), self._lost_names[workflow])
        path = directory / str(workflow)
        if plan.is_for_sbatch:
            path = path.with_suffix(SBATCH_SUFFIX)
        self._files[workflow] = path
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(path, msgspec.json.encode(plan.saved), durable=True, mode=0o600)
        except OSError as error:
            self._unsaved[workflow] = plan.saved
            self._deps.log.error("cannot save the variables of a run", path=str(path), reason=error.strerror)

    def add_to(self, launch: Launch) -> Launch:
        """Return `launch` with its run's variables, if it has any. Raise Unavailable while they are unreadable."""
        launch = self._with_run_variables(launch)
        if launch.inheritance != "basic":
            self.inherited_keys.remember(launch.submitter_env or os.environ)
        gpus = self._deps.lasting_visible_gpus
        if GPU_LIST in gpus and launch.attempt.workflow in self._deps.lasting_variables:
            return replace(launch, submitter_env=SecretValues({**launch.submitter_env, **gpus}))
        return launch

    def _with_run_variables(self, launch: Launch) -> Launch:
        workflow = launch.attempt.workflow
        path = self._file_for(launch)
        if launch.report_only:
            return launch
        if path is None:
            return self._with_lasting_variables(launch)
        try:
            variables = self._unsaved.get(workflow) or msgspec.json.decode(path.read_bytes(), type=dict[str, str])
        except (OSError, ValueError, msgspec.DecodeError):
            reason = f"cannot read the run's variables from {path}; cancel the run, and then use `ffd retry`"
            self.obstacles[launch.attempt] = reason
            raise Unavailable(reason) from None
        self.obstacles.pop(launch.attempt, None)
        return replace(launch, submitter_env=SecretValues(variables))

    def _file_for(self, launch: Launch) -> Path | None:
        """Return the file with an attempt's variables, or None if it gets the daemon's."""
        path = self._files.get(launch.attempt.workflow)
        return path if path and (launch.is_sbatch or path.suffix != SBATCH_SUFFIX) else None

    def _with_lasting_variables(self, launch: Launch) -> Launch:
        """Give a run that a lasting daemon left behind that daemon's basic variables, such as its PATH."""
        basic = self._deps.lasting_variables.get(launch.attempt.workflow)
        if not basic:
            return launch
        others = {name: value for name, value in self._own_variables().items() if name not in BASIC_VARIABLES}
        return replace(launch, submitter_env=SecretValues({**others, **basic}))

    def warning_about(self, launch: Launch) -> WarningFound | None:
        """Return a warning if a task that a lasting daemon left behind inherits other values than it would have."""
        attempt = launch.attempt
        if attempt.workflow not in self._deps.lasting_variables or launch.inheritance != "all":
            return None
        live = self._live.get(attempt.workflow)
        if live is None or launch.report_only or self._file_for(launch):
            return None
        task = live.spec_of(attempt.task, attempt.item)
        names = variable_warnings.relevant_names(self._deps.lasting_differences, [task])
        if not names:
            return None
        text = (
            "it inherits the variables of a temporary daemon; if that matters, start your last daemon again and retry "
            f"this task. The two differ in {names}"
        )
        return WarningFound(attempt, "inherited variables", text)

    def doubt_about(self, launch: Launch) -> Doubt | None:
        """Return a doubt if a retry runs the task without variables that the run had. `add_to` must come first.

        A changed or new variable gets only the retry's warning, because that is a common way to repair a run.
        """
        names = self._lost_names.get(launch.attempt.workflow)
        if not names or not launch.submitter_env or launch.inheritance != "all":
            return None
        text = f"the retry ran without {names}, which the run had before; if that matters, set it and retry this task"
        return new_doubt("missing_variable", text)

    def forget(self, workflow: int) -> None:
        """Delete the variables of a run that has ended, unless a retry has already reopened it."""
        if workflow not in self._live:
            self._delete(workflow)

    def _delete(self, workflow: int) -> None:
        self._unsaved.pop(workflow, None)
        self._lost_names.pop(workflow, None)
        if path := self._files.pop(workflow, None):
            with suppress(OSError):  # The next daemon tries again.
                path.unlink()


def _passed_on(environ: Mapping[str, str]) -> dict[str, str]:
    return inheritable(environ) | slurm_settings(environ)


def _checksums(variables_dir: Path) -> VariableChecksums:
    return VariableChecksums(variables_dir.with_name("variable-checksums"))
