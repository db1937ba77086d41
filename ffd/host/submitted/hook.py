"""Give a task's Python processes the submitted text of the source files that have been edited since.

Each file is compared when it is imported or opened, because an edit can come while a program still imports its
libraries. The task runs in the user's directory, so `__file__`, data and outputs are where they are in a terminal.

The processes of a replica append what happened to its *journal*, which `plugins.runtime.submitted_hook` reads at the
exit. Each entry is a kind from this module or from `texts`, a space and a value, and ends with a NUL.

A copy of this file runs as each process starts, on Python 3.8 or newer. It must be quick to import, and not import ffd.

`start` is the entry point. It makes the process do four things:

* Read the submitted text. `open`, the import system and the main script ask `_Hook.older_text`. `_DeletedModules` and
  `_Stat` supply files that were deleted since.
* *Mark* the source files that the task writes, because those are outputs and not edits. An audit hook sees the writes.
* Record the *periods* in which programs other than Python ran, whose writes ffd cannot see. A configuration file that
  changed in such a period may be an output, so the task reads it from the disk.
* Refuse to start an edited script that would run without the hook, such as a shell script.

A file's *key* is its path, with the links in its directory resolved. Its *verdict* says which text the task gets, and
is `OLDER` for the submitted text of an edited file. `texts` has the rules.
"""

from __future__ import annotations

import builtins
import io
import os
import sys
from _frozen_importlib import ModuleSpec  # `importlib.machinery` is slower to import.
from _frozen_importlib_external import PathFinder, SourceFileLoader, spec_from_file_location
from os import close, getpid, write  # A program's mocks must not see these calls.
from os import open as open_fd
from time import time_ns

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import CodeType, FrameType
    from typing import Any

if TYPE_CHECKING or __package__:
    from ffd.host.submitted import texts
else:  # This is the copy.
    import _ffd_submitted_texts as texts

SETTINGS_VARIABLE = "FFD_SUBMITTED"  # NAME=VALUE,NAME=VALUE with percent escapes; a name can repeat
DIRECTORY_VARIABLE = "FFD_SUBMITTED_HOOK"  # for commands that set PYTHONPATH themselves
OPT_OUT_VARIABLE = "FFD_CURRENT_FILES"  # A command sets it to 1 for a program that must read the files as they are.
SELF_UPDATE_HINT = f"; a task that updates its own code needs `env {OPT_OUT_VARIABLE}=1 python`"
OPTED_OUT = "opted-out"  # A Python process has that variable.
STARTED = "started"  # A Python process has the hook.
BYPASSED = "bypassed"  # A Python process lacks the hook, or cannot read the submitted text.
CHILD_BEGAN, CHILD_ENDED = "began", "ended"  # A process has children that may not be Python: its ID and the time.
REFUSED = "refused"  # Python was about to run an edited script of another language, or without the hook.
CHILD_PERIODS_COUNT = 200  # of one process; the last one never ends
SQUEUE_S = 30
EDITED_SUFFIX = ".edited"

_INTERPRETERS = ("sh", "bash", "dash", "zsh", "Rscript", "julia", "node", "perl", "lua")
_READ_MODES = ("r", "rb", "br", "rt", "tr")
_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR
_builtin_open = io.open


class _Hook:
    """One process's view of the source files. `plugins.runtime.submitted_hook` builds the hook's `settings`."""

    def __init__(self, settings: dict[str, list[str]]) -> None:
        times = [int(text) for text in settings.get("unobserved", ())]
        periods = [(times[index], times[index + 1]) for index in range(0, len(times), 2)]
        # Other commands may have run between the task's start and that of this process.
        self._shell_period = [(int(since_ns), time_ns()) for since_ns in settings.get("shell_since_ns", ())]
        self._waited_in_slurm = "is_sbatch" in settings and "SLURM_RESTART_COUNT" not in os.environ
        self._stored = texts.StoredSet(settings["store"][0], settings["pack"])
        stored_at_ns = int(settings["stored_at_ns"][0])
        self._view = texts.TaskView(self._stored, stored_at_ns, settings["code"], settings.get("output", ()), periods)
        self._journal = settings["journal"][0]
        self._source_suffixes = tuple(settings["source"])
        self._libraries = (f"{sys.prefix}/lib/python", f"{sys.base_prefix}/lib/python")
        self._noted: set[tuple[str, str]] = set()  # the verdicts and keys that this process has announced
        self._has_child = False
        self._child_periods_count = 0

    def note(self, kind: str, value: str) -> None:
        descriptor = open_fd(self._journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            write(descriptor, os.fsencode(f"{kind} {value}\0"))
        finally:
            close(descriptor)

    def _entries(self) -> list[tuple[str, str]]:
        if not os.path.exists(self._journal):
            return []
        with _builtin_open(self._journal, "rb") as file:
            return parse_journal(file.read())

    # --------------------------------------------------------------------------------------------------------- reading

    def _key(self, file: Any) -> str:
        """Return the key of a stored file, or "" for any other argument of `open`."""
        if not isinstance(file, (str, bytes, os.PathLike)):
            return ""
        path = os.fsdecode(file)
        if "/site-packages/" in path or path.startswith(self._libraries):
            return ""
        return self._stored.find(path)

    def older_text(self, file: Any) -> bytes | None:
        """Return the submitted text and say so in the log, or return None if the task gets the file on the disk."""
        try:
            key = self._key(file)
            verdict = self._view.verdict(key, self._own_periods) if key else texts.SAME
            if verdict != texts.SAME and _is_version_control():
                return None
            text = self._stored.text_of_key(key) if verdict == texts.OLDER else None
        except (
            OSError,
            ValueError,
            TypeError,
            AttributeError,
        ) as error:  # The program's own access reports it.
            if isinstance(error, OSError) and error.errno is None:  # It comes from a signal handler.
                raise
            if isinstance(error, OSError) and str(error.filename).startswith(f"{self._stored.store}/"):
                self._note_once(BYPASSED, "")
            return None
        if text is not None and key.endswith(".py"):
            sys.dont_write_bytecode = True  # pytest would store the older code under the edited file's time.
        if verdict != texts.SAME:
            self._note_once(verdict, key)
        return text

    def gets_older_text(self, key: str) -> bool:
        return self._view.verdict(key, self._own_periods) == texts.OLDER

    def _note_once(self, verdict: str, key: str) -> None:
        if (verdict, key) in self._noted:
            return
        self._noted.add((verdict, key))
        try:
            if (verdict, key) in self._entries():
                return
            self.note(verdict, key)
            if verdict == texts.OLDER:
                _tell(older_text_notice(key) + (SELF_UPDATE_HINT if key.endswith(".py") else ""))
        except OSError:  # The disk is full.
            pass

    def _own_periods(self) -> list[tuple[int, int]]:
        """Return the periods in which the replica ran other programs than Python."""
        if self._waited_in_slurm:
            self._waited_in_slurm = False
            self._shell_period = [(max(since, _job_start_ns()), until) for since, until in self._shell_period]
        return self._shell_period + self._child_periods()

    def _child_periods(self) -> list[tuple[int, int]]:
        """Return the periods in which the replica's Python processes ran other programs."""
        self._notice_end_of_children()
        periods = []
        began_ns = {}
        for kind, value in self._entries():
            if kind in (CHILD_BEGAN, CHILD_ENDED):
                pid, at_ns = map(int, value.split())
                if kind == CHILD_BEGAN:
                    began_ns[pid] = at_ns
                elif pid in began_ns:
                    periods.append((began_ns.pop(pid), at_ns))
        return periods + [(at_ns, texts.FOREVER_NS) for at_ns in began_ns.values()]

    # ---------------------------------------------------------------------------------------------------- audit events

    def handlers(self) -> dict[str, Callable[..., None]]:
        return {
            "open": self._opened,
            "os.rename": self._renamed,
            "os.link": self._linked,
            "os.symlink": self._linked,
            "os.remove": self._written,
            "shutil.rmtree": self._directory_replaced,
            "os.system": self._shell_started,
            "os.exec": self._program_started,
            "os.posix_spawn": self._program_started,
            "subprocess.Popen": self._subprocess_started,
        }

    def _opened(self, target: Any, mode: str | None, flags: int) -> None:
        if target is self._journal:
            return
        if self._has_child:
            self._notice_end_of_children()
        if flags & _WRITE_FLAGS and not isinstance(target, int):
            self._written(target)

    def _renamed(self, source: Any, target: Any, *_: Any) -> None:
        for path in (source, target):
            if os.path.isdir(source):
                self._directory_replaced(path)
            else:
                self._written(path)

    def _linked(self, source: Any, target: Any, *_: Any) -> None:
        self._written(target)

    def _written(self, target: Any, dir_fd: int | None = None) -> None:
        """Mark a source file as an output.

        A new file needs no mark, because no run was submitted with it, unless it was stored and then deleted.
        """
        if dir_fd is not None and dir_fd >= 0:
            return
        path = os.fsdecode(target)
        key = self._key(path)
        if key and _is_version_control():
            return
        if (texts.OLDER, key) in self._noted:
            self._noted.remove((texts.OLDER, key))
            if os.path.lexists(key):
                _save_edit(key)
        if key or (path.endswith(self._source_suffixes) and os.path.lexists(path)):
            for each in {texts.key_of(path), os.path.realpath(path)}:
                texts.mark_written(self._stored.store, each)

    def _directory_replaced(self, target: Any, *_: Any) -> None:
        directory = os.path.realpath(os.fsdecode(target))
        if any(key.startswith(f"{directory}/") for key in self._stored.paths()):
            texts.mark_written(self._stored.store, directory)

    def _shell_started(self, command: Any) -> None:
        self._subprocess_started("sh", ["sh", "-c", command], None, None)

    def _program_started(self, program: Any, arguments: Sequence[Any], env: Any) -> None:
        self._subprocess_started(program, arguments, None, env)

    def _subprocess_started(self, program: Any, arguments: Sequence[Any], cwd: Any, env: Any) -> None:
        """Refuse an edited script that would run without the hook. Begin a period if the program is not Python."""
        if os.path.basename(os.fsdecode(program)).startswith("python"):
            if not _keeps_hook(os.environ if env is None else env):
                scripts = [word for word in map(os.fsdecode, arguments[1:]) if not word.startswith("-")]
                self._refuse_if_edited(scripts[0] if scripts else "", cwd)
            return
        words = [os.fsdecode(word) for word in arguments[:3]]
        self._refuse_edited_script(words[2].split() if words[1:2] == ["-c"] and words[2:] else words, cwd)
        if not self._has_child and self._child_periods_count < CHILD_PERIODS_COUNT:
            self._child_periods_count += 1
            self.note(CHILD_BEGAN, f"{getpid()} {time_ns()}")
            self._has_child = self._child_periods_count < CHILD_PERIODS_COUNT and hasattr(os, "waitid")

    def _refuse_edited_script(self, words: list[str], cwd: Any) -> None:
        if len(words) > 1 and os.path.basename(words[0]) in _INTERPRETERS:
            self._refuse_if_edited(words[1], cwd)
        elif words and "/" in words[0] and not words[0].endswith(".py"):
            self._refuse_if_edited(words[0], cwd)

    def _refuse_if_edited(self, script: str, cwd: Any) -> None:
        key = self._key(os.path.join(os.fsdecode(cwd or ""), script))
        if key and self._view.verdict(key) == texts.OLDER:
            self.note(REFUSED, key)
            raise RuntimeError(f"ffd: {key} changed after submission, and ffd cannot run the submitted text from here")

    def _notice_end_of_children(self) -> None:
        try:
            if self._has_child:
                os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            self._has_child = False
            self.note(CHILD_ENDED, f"{getpid()} {time_ns()}")


def _is_version_control() -> bool:
    """Return whether Dulwich, a git in Python, makes the current access. Like git itself, it works on the disk.

    DVC stashes and restores the working tree with it, which would otherwise undo the user's edits.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if str(frame.f_globals.get("__name__")).partition(".")[0] == "dulwich":
            return True
        frame = frame.f_back
    return False


def _keeps_hook(env: Any) -> bool:
    """Return whether a Python process with these variables imports the hook."""
    path = env.get("PYTHONPATH") or os.fsdecode(dict(env).get(b"PYTHONPATH", b""))
    return os.path.dirname(__file__) in path.split(os.pathsep)


def parse_journal(data: bytes) -> list[tuple[str, str]]:
    """Return the kind and value of each complete entry."""
    entries = (entry.partition(" ") for entry in os.fsdecode(data).split("\0")[:-1])
    return [(kind, value) for kind, _, value in entries]


def older_text_notice(key: str) -> str:
    return f"{key} changed after submission; this task runs the submitted text (`ffd restart` takes the edit)"


def _job_start_ns() -> int:
    """Return when this Slurm job started, or 0 if that is unknown. Slurm has the variable since version 23.02."""
    import subprocess

    try:
        command = ["squeue", "--noheader", "--format=%S", "--jobs", os.environ["SLURM_JOB_ID"]]
        env = {**os.environ, "SLURM_TIME_FORMAT": "%s"}
        seconds = os.environ.get("SLURM_JOB_START_TIME") or subprocess.check_output(command, env=env, timeout=SQUEUE_S)
        return min(int(each) for each in seconds.split() if each.isdigit()) * 10**9
    except (KeyError, OSError, ValueError, subprocess.SubprocessError):
        return 0


def _tell(text: str) -> None:
    write(2, os.fsencode(f"ffd: {text}\n"))


def _save_edit(key: str) -> None:
    """Copy an edited file that the program is about to replace, having read only its submitted text.

    An earlier copy may be the only one of its edit, so `a.yaml.edited` is followed by `a.yaml.edited.2`.
    """
    path = key + EDITED_SUFFIX
    number = 1
    while os.path.lexists(path):
        number += 1
        path = f"{key}{EDITED_SUFFIX}.{number}"
    with _builtin_open(key, "rb") as edited, _builtin_open(path, "wb") as copy:
        os.chmod(copy.fileno(), os.stat(key).st_mode)
        copy.write(edited.read())
    _tell(f"this task replaces {key}; your edit is in {path}")


# ------------------------------------------------------------------------------------------------- Python's own readers


class _Open:
    """`open`. Like the built-in, and unlike a function, it does not become a method when it is put in a class."""

    def __init__(self, hook: _Hook) -> None:
        self._hook = hook
        self.__wrapped__ = _builtin_open
        self.__name__ = self.__qualname__ = "open"
        self.__module__ = "io"
        self.__doc__ = _builtin_open.__doc__

    def __reduce__(self) -> str:
        return "open"

    def __repr__(self) -> str:
        return repr(_builtin_open)

    def __call__(self, file: Any, mode: Any = "r", *arguments: Any, **options: Any) -> Any:
        text = self._hook.older_text(file) if mode in _READ_MODES else None
        # tarfile takes a file's size from the disk, and fails if it then reads less.
        caller = sys._getframe().f_back if text is not None else None
        if text is not None and not (caller and caller.f_globals.get("__name__") == "tarfile"):
            arguments = arguments[:5]  # The next one is `opener`.
            options["opener"] = lambda *_: _descriptor_with(text)
        try:
            return _builtin_open(file, mode, *arguments, **options)
        except BaseException as error:
            error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next  # This hides the hook.
            raise


def _descriptor_with(text: bytes) -> int:
    import tempfile

    with tempfile.TemporaryFile() as file:
        file.write(text)
        file.seek(0)
        return os.dup(file.fileno())


def _patch_readers(hook: _Hook) -> None:
    """Make `open` and the import system read the submitted text."""
    path_stats = SourceFileLoader.path_stats
    get_data = SourceFileLoader.get_data

    def submitted_stats(loader: SourceFileLoader, path: str) -> Any:
        if hook.older_text(path) is not None:
            raise OSError(f"{path} has changed")  # Python then neither reads nor writes the module's bytecode.
        return path_stats(loader, path)

    def submitted_data(loader: SourceFileLoader, path: str) -> bytes:
        text = hook.older_text(path)
        return get_data(loader, path) if text is None else text

    submitted_open = _Open(hook)
    open_code = io.open_code

    def submitted_code(path: str) -> Any:
        return open_code(path) if hook.older_text(path) is None else submitted_open(path, "rb")

    replacements = (
        (SourceFileLoader, "path_stats", submitted_stats),
        (SourceFileLoader, "get_data", submitted_data),
        (builtins, "open", submitted_open),
        (io, "open", submitted_open),
        (io, "open_code", submitted_code),
    )
    for owner, name, replacement in replacements:
        setattr(owner, name, replacement)
    # An editable install imports pathlib before this hook, and that of Python 3.10 keeps the `open` that it found.
    accessor = getattr(sys.modules.get("pathlib"), "_NormalAccessor", None)
    if accessor is not None and accessor.open is _builtin_open:
        accessor.open = submitted_open


class _MainScript:
    """The importer of an edited main script. Python asks `sys.path_hooks` for one before it opens the script."""

    def __init__(self, path: str) -> None:
        if os.path.abspath(path) != os.path.abspath(sys.argv[0]):
            raise ImportError(path)
        sys.path_hooks.remove(_MainScript)
        self.path = path

    def find_spec(self, name: str, target: Any = None) -> ModuleSpec | None:
        loader: Any = self
        return ModuleSpec(name, loader, origin=self.path) if name == "__main__" else None

    def get_code(self, name: str) -> CodeType:
        """Undo what Python does for an importer, and return code that runs the script as Python runs any other."""
        del sys.path_importer_cache[self.path]
        del sys.path[0]
        if not getattr(sys.flags, "safe_path", False):
            sys.path.insert(0, os.path.dirname(os.path.realpath(self.path)))
        return compile("exec(__loader__.enter(globals()))", "<ffd>", "exec")

    def enter(self, names: dict[str, Any]) -> CodeType:
        loader = SourceFileLoader("__main__", self.path)
        names.update(__spec__=None, __package__=None, __cached__=None, __loader__=loader)
        return compile(loader.get_data(self.path), self.path, "exec", dont_inherit=True)


class _DeletedModules:
    """The finder of the modules that were deleted or moved while the task waited."""

    def __init__(self, hook: _Hook, paths: list[str]) -> None:
        self._hook = hook
        self._paths = set(paths)

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: Any = None) -> ModuleSpec | None:
        stem = name.rpartition(".")[2]
        for directory in sys.path if path is None else path:
            for ending in ("/__init__.py", ".py"):
                file = f"{os.path.realpath(directory)}/{stem}{ending}"
                if file in self._paths and self._hook.older_text(file) is not None:
                    return spec_from_file_location(name, file)
            spec = PathFinder.find_spec(name, [directory])
            if spec is not None and spec.origin is not None:
                return None
        return None


class _Stat:
    """`os.stat` that finds configuration files deleted while the task waited. Hydra checks a file before `open`."""

    def __init__(self, hook: _Hook, paths: list[str]) -> None:
        self._hook = hook
        self._paths = paths
        self._stat = os.stat
        self.__name__ = "stat"

    def __call__(self, path: Any, *, dir_fd: int | None = None, follow_symlinks: bool = True) -> os.stat_result:
        try:
            return self._stat(path, dir_fd=dir_fd, follow_symlinks=follow_symlinks)
        except FileNotFoundError:
            status = self._submitted_status(os.path.realpath(os.fsdecode(path))) if dir_fd is None else None
            if status is None:
                raise
            return status

    def _submitted_status(self, missing: str) -> os.stat_result | None:
        for key in self._paths:
            if key.startswith(f"{missing}/") and self._hook.gets_older_text(key):
                return self._stat(texts.settings_dir_of(key))
            if key == missing and (text := self._hook.older_text(key)) is not None:
                with _builtin_open(_descriptor_with(text), "rb") as file:
                    return os.fstat(file.fileno())
        return None


def _patch_stat(hook: _Hook, deleted: list[str]) -> None:
    paths = [path for path in deleted if texts.settings_dir_of(path)]
    if paths:
        submitted_stat: Any = _Stat(hook, paths)
        for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):  # shutil looks there.
            functions.add(submitted_stat)
        os.stat = submitted_stat


def start() -> None:
    """Give this process the submitted text from now on."""
    settings: dict[str, list[str]] = {}
    for entry in os.environ[SETTINGS_VARIABLE].split(","):
        name, _, value = entry.partition("=")
        plain, *escaped = value.split("%")
        settings.setdefault(name, []).append(plain + "".join(chr(int(part[:2], 16)) + part[2:] for part in escaped))
    hook = _Hook(settings)
    if os.environ.get(OPT_OUT_VARIABLE) == "1":
        hook.note(OPTED_OUT, "")
        return
    handlers = hook.handlers()

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event in handlers:
            # Any other exception is a refusal or comes from a signal handler, and must reach the program.
            try:
                handlers[event](*arguments)
            except OSError as error:
                if error.errno is None:
                    raise
            except (ValueError, TypeError, AttributeError, NameError, ImportError, RecursionError, MemoryError):
                pass

    sys.addaudithook(on_event)
    _patch_readers(hook)
    if "deleted" in settings:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _DeletedModules(hook, settings["deleted"]))
        _patch_stat(hook, settings["deleted"])
    if sys.argv[0] not in ("", "-", "-c", "-m") and hook.older_text(sys.argv[0]) is not None:
        sys.path_hooks.insert(0, _MainScript)
    if "has_edits" in settings:
        sys.dont_write_bytecode = True  # pytest looks at this before it reads a module.
    if "confirms_start" in settings:
        hook.note(STARTED, "")
