"""Keep the submitter's environment variables for each unfinished run in `<state>/variables/<workflow>`.

The daemon writes the file before the run is committed. Every later daemon uses it, so that all attempts agree, and
deletes it when the run ends.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import Workflow
from ffd.core.state.apply import State
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.execution import variable_warnings
from ffd.daemon.execution.variable_checksums import VariableChecksums
from ffd.daemon.execution.variable_sources import Sources
from ffd.errors import Unavailable
from ffd.host.atomic_file import replace_file
from ffd.host.presence import exists

SBATCH_SUFFIX = ".sbatch"  # ends the name of a file whose variables only `sbatch` tasks get


class VariableFiles:
    """The saved variables of all unfinished runs.

    Attributes:
        unsaved: The variables that could not be written, by workflow.
        lost_names: The variables that a retry lacks although the round before it had them, by workflow.
    """

    def __init__(self, deps: Dependencies) -> None:
        self._deps = deps
        self._paths: dict[int, Path] = {}
        self.unsaved: dict[int, dict[str, str]] = {}
        self.lost_names: dict[int, str] = {}

    def recover(self, directory: Path, state: State) -> None:
        """Remember the files of unfinished runs in `directory`, and delete all others as leftovers."""
        checksums = checksums_beside(directory)
        checksums.prune(state.next_workflow)
        for path in directory.iterdir() if exists(directory) else ():
            name = path.name.removesuffix(SBATCH_SUFFIX)
            if name.isdecimal() and int(name) in state.workflows:
                self._paths[int(name)] = path
                if saved := checksums.load(int(name)):
                    self.lost_names[int(name)] = saved.lost_names
            else:
                with suppress(OSError):
                    path.unlink()

    def save(self, directory: Path, row: Workflow, sources: Sources) -> None:
        """Write a run's variables to its file in `directory`, unless the run needs none.

        If the write fails, log the error and keep the variables in memory, because the core has already accepted the
        run.
        """
        workflow = row.id
        self.delete(workflow)  # A retry may have come before the file of the last round was deleted.
        if not sources.saved:
            return
        if sources.from_submitter or row.inherits_terminal:
            checksums = checksums_beside(directory)
            missing = checksums.compare(workflow, sources.saved).missing
            self.lost_names[workflow] = variable_warnings.relevant_names(missing, sources.from_submitter)
            checksums.save(workflow, sources.saved, self._deps.entropy.random_bytes(16), self.lost_names[workflow])
        path = directory / str(workflow)
        if sources.is_for_sbatch:
            path = path.with_suffix(SBATCH_SUFFIX)
        self._paths[workflow] = path
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
            replace_file(path, msgspec.json.encode(sources.saved), durable=True, mode=0o600)
        except OSError as error:
            self.unsaved[workflow] = sources.saved
            self._deps.log.error("cannot save the variables of a run", path=str(path), reason=error.strerror)

    def has_variables_for(self, launch: Launch) -> bool:
        """Return whether an attempt gets saved variables instead of the daemon's."""
        workflow = launch.attempt.workflow
        return workflow in self._paths if launch.is_sbatch else self.has_variables_for_all_tasks(workflow)

    def has_variables_for_all_tasks(self, workflow: int) -> bool:
        path = self._paths.get(workflow)
        return path is not None and path.suffix != SBATCH_SUFFIX

    def read(self, workflow: int) -> dict[str, str]:
        """Return a run's saved variables. Raise Unavailable while they are unreadable."""
        path = self._paths[workflow]
        try:
            return self.unsaved.get(workflow) or msgspec.json.decode(path.read_bytes(), type=dict[str, str])
        except OSError, ValueError, msgspec.DecodeError:
            message = f"cannot read the run's variables from {path}; cancel the run, and then use `ffd retry`"
            raise Unavailable(message) from None

    def delete(self, workflow: int) -> None:
        self.unsaved.pop(workflow, None)
        self.lost_names.pop(workflow, None)
        if path := self._paths.pop(workflow, None):
            with suppress(OSError):  # The next daemon tries again.
                path.unlink()


def checksums_beside(variables_dir: Path) -> VariableChecksums:
    return VariableChecksums(variables_dir.with_name("variable-checksums"))
