"""Make a task run its source files as they were at submission, and check at its exit whether it did.

A task in the user's directory may start after its files were edited. A *hook* in each Python process
(`ffd.host.submitted.hook`) then supplies the submitted text. `set_up_hook` configures it before the launch. The daemon
and the hook append (kind, path) entries to the replica's *journal*, which `with_journal` evaluates:

| The journal shows                                                 | A replica that exits with 0                   |
|-------------------------------------------------------------------|-----------------------------------------------|
| An edited script that the hook cannot supply (`REFUSED`)          | Fails with the cause `input`                  |
| An edited file that is certainly used, and no Python had the hook | Fails with the cause `input`                  |
| An edited file of the command, and a Python that lacked the hook  | Fails with the cause `input`                  |
| An edited file that may have been read without the hook           | Gets a doubt                                  |
| Settings that a person or an unobserved program changed           | Gets a doubt                                  |
| The task got the submitted text of an edited file                 | Is not cached: the edited file was recorded   |
"""

import os
import time
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from ffd.core.effects import Launch, Submitted, SubmittedFile
from ffd.core.reports import ReplicaExited
from ffd.core.text import some
from ffd.core.workflow.doubts import new_doubt
from ffd.core.workflow.same_work import EDITED_FILES_WARNING
from ffd.host.file_changes.submitted import doubt_about_edits
from ffd.host.submitted import hook, texts
from ffd.host.submitted.languages import is_foreign_code
from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.runtime.recorded_reads import encode_settings
from ffd.portable.command_words import CODE_SUFFIXES, MAKEFILES, SETTINGS_SUFFIXES

SUFFIX = ".submitted"
# The entries that the journal starts with, for the edits that the daemon found at the launch (see `Submitted`).
NAMED, IMPORTED, OTHER = "named", "imported", "other"
CACHED = "cached"  # The task has `cache`.
BRANCHES = "branches"  # Its shell code may skip a command.
ADVICE = "run `ffd retry` to use the new text, or submit with `--code .`"


class EditedFileError(Unstartable):
    """Raised if a task would run an edited file whose submitted text ffd cannot supply."""

    kind = "input"


def unsupplied_text(paths: Sequence[str]) -> str:
    return f"{some(paths)} changed after submission, and ffd cannot give this task the submitted text; {ADVICE}"


def set_up_hook(launch: Launch, rank: int, prefix: str, env: dict[str, str]) -> None:
    """Start the journal and the log of the replica whose files start with `prefix`, and add the settings to `env`."""
    submitted = launch.submitted
    assert submitted is not None
    if submitted.unsupplied:
        raise EditedFileError(unsupplied_text(submitted.unsupplied))
    entries = [(texts.OLDER, path) for path in submitted.copied]
    if rank == launch.lead_rank:  # The other ranks may only wait, or run other programs.
        entries += [(NAMED, path) for path in submitted.named]
        entries += [(IMPORTED, path) for path in submitted.imported]
        entries += [(OTHER, path) for path in submitted.others]
    if submitted.has_branches and (entries or launch.is_sbatch):
        entries.append((BRANCHES, ""))
    if submitted.drops_hook and entries:
        entries.append((hook.BYPASSED, ""))
    if submitted.copied and not launch.is_sbatch:  # The daemon writes the log of a job.
        with open(f"{prefix}.log", "ab", opener=_open_private) as log:
            log.writelines(os.fsencode(f"ffd: {hook.older_text_notice(path)}\n") for path in submitted.copied)
    if launch.recording and (entries or submitted.needs_hook):
        entries.append((CACHED, ""))
    if entries:
        _append(prefix, entries)

    settings: dict[str, Sequence[str]] = {
        "store": [submitted.store],
        "pack": submitted.packs,
        "stored_at_ns": [str(submitted.stored_at_ns)],
        "journal": [prefix + SUFFIX],
        "code": CODE_SUFFIXES,
        "source": (*CODE_SUFFIXES, *SETTINGS_SUFFIXES, ".json", *MAKEFILES),
        "output": submitted.outputs,
        "deleted": submitted.deleted,
        "unobserved": [str(at_ns) for period in submitted.unobserved for at_ns in period],
    }
    if not submitted.runs_only_python:
        settings["shell_since_ns"] = [str(submitted.earlier_attempt_at_ns or time.time_ns())]
    if launch.is_sbatch and not submitted.earlier_attempt_at_ns:
        settings["is_sbatch"] = ["1"]
    if submitted.needs_hook:
        settings["has_edits"] = ["1"]
    if entries or launch.is_sbatch:
        settings["confirms_start"] = ["1"]
    env[hook.SETTINGS_VARIABLE] = encode_settings(settings)


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _append(prefix: str, entries: Iterable[tuple[str, str]]) -> None:
    with open(prefix + SUFFIX, "ab", opener=_open_private) as journal:
        journal.write(os.fsencode("".join(f"{kind} {path}\0" for kind, path in entries)))


def note_edits_in_queue(submitted: Submitted, prefix: str, edited: Sequence[SubmittedFile]) -> list[SubmittedFile]:
    """Add the files that were edited while a job waited in Slurm's queue to its journal.

    Return the edited files that the job gets from the disk, because they were not stored or may be a program's output.
    """
    stored = texts.StoredSet(submitted.store, submitted.packs)
    view = texts.TaskView(stored, submitted.stored_at_ns, CODE_SUFFIXES, submitted.outputs, submitted.unobserved)
    entries = []
    others = []
    for file in edited:
        key = stored.find(file.path)
        verdict = view.verdict(key) if key else texts.UNSETTLED
        if verdict == texts.UNSETTLED:
            others.append(file)
        elif verdict == texts.OLDER and is_foreign_code(key, stored.text_of_key(key) or b""):
            entries.append((hook.REFUSED, key))
        elif verdict == texts.OLDER:
            entries.append((IMPORTED if key.endswith(".py") else NAMED, key))
    _append(prefix, entries)
    return others


def with_journal(exited: ReplicaExited, journal: bytes) -> ReplicaExited:
    """Complete a replica's exit report according to the table above."""
    paths: dict[str, list[str]] = {}
    for kind, path in dict.fromkeys(hook.parse_journal(journal)):
        paths.setdefault(kind, []).append(path)
    if hook.OPTED_OUT in paths:  # The command asked for the edits that the daemon found.
        paths |= {NAMED: [], IMPORTED: [], OTHER: []}
    has_hook = hook.STARTED in paths
    has_succeeded = exited.exit_code == 0 and not exited.signal
    unsupplied = paths.get(hook.REFUSED, [])
    opened = {path for kind in (texts.OLDER, texts.OUTPUT, texts.UNSETTLED) for path in paths.get(kind, ())}
    used = paths.get(NAMED, []) + paths.get(IMPORTED, [])
    if has_succeeded and not has_hook and BRANCHES not in paths:
        unsupplied = unsupplied + used
    elif has_succeeded and hook.BYPASSED in paths:
        unsupplied = unsupplied + [path for path in used if path not in opened]
    if unsupplied and not exited.kind:
        return replace(exited, kind="input", message=unsupplied_text(unsupplied), lost_input="")

    expected = [path for kind in ((NAMED,) if has_hook else (NAMED, IMPORTED, OTHER)) for path in paths.get(kind, ())]
    doubts = exited.doubts
    if doubt := doubt_about_edits(paths.get(texts.UNSETTLED, ())):
        doubts += (doubt,)
    elif bypassed := [path for path in expected if path not in opened]:
        text = f"{some(bypassed)} changed after submission, and the task may have got the new content"
        doubts += (new_doubt("edited_file", f"{text}; to run a copy, use `--code .`"),)
    warnings = exited.artifact_warnings
    if (older := paths.get(texts.OLDER)) and (CACHED in paths or exited.reads is not None):
        text = f"the task ran the submitted text of {some(older)}, which has changed, so this result is not cached"
        warnings = {**warnings, EDITED_FILES_WARNING: text}
    return replace(exited, doubts=doubts, artifact_warnings=warnings)
