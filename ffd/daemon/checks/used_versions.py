"""Identify the code, settings and input files with which a task fills a directory artifact.

`artifact_directories` gives these versions to the task's wrapper. If they differ from those of an earlier run, the
wrapper moves that run's files out of the directory.

    python shard.py data.csv     has the versions of shard.py with its imports, of the settings that they name, and of
                                 data.csv

A Makefile counts without the files in its recipes, because `make` decides itself what to rebuild. A named file may
also be an output, such as a log. The wrapper therefore *watches* it, and ignores it if it changes while the task runs.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from ffd.daemon.checks.named_files import READ_BYTES, expand_glob, is_data
from ffd.host.file_changes.named_paths import KERNEL_PATHS
from ffd.host.file_changes.stalls import visit
from ffd.host.file_changes.submitted import read_submitted
from ffd.host.submitted.changes import TaskView
from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.command_words import CODE_SUFFIXES, COMMENT, MAKEFILES, Word, is_source, join_path, names_in
from ffd.portable.program_files import FILES_COUNT, inputs_of, locate, used_files

VERSIONS_COUNT = 100  # of one directory; code comes first


class Version(NamedTuple):
    """A line of `ArtifactDirectory.versions`."""

    watched_path: str  # the file's path if it may be an output, and otherwise ""
    tag: str  # a hash that says which file or program this is
    digest: str  # a hash of its content


class _File(NamedTuple):
    text: bytes  # as the task gets it; empty for data
    digest: str
    is_code: bool
    is_watched: bool


class UsedVersions:
    """The files of one task in one round. Its items share what has been read. `view` has the submitted text."""

    def __init__(self, base_dir: str, view: TaskView | None, runs_only_python: bool) -> None:
        self._base_dir = base_dir
        self._view = view
        self._runs_only_python = runs_only_python
        self._left_bytes = READ_BYTES
        self._files: dict[str, _File] = {}
        self._found: dict[tuple[str, Word], list[Version]] = {}

    def lines(self, words: Iterable[Word], workdir: str, directory: str) -> str:
        """Return `ArtifactDirectory.versions` for the commands that fill `directory`. This blocks."""
        workdir = join_path(self._base_dir, workdir)
        found: set[Version] = set()
        for word in words:
            if (workdir, word) not in self._found:
                matches = expand_glob(word, workdir)
                self._found[workdir, word] = [each for match in matches for each in self._versions(match, workdir)]
            found.update(self._found[workdir, word])
        outside = [each for each in found if not (each.watched_path and is_inside(each.watched_path, directory))]
        return "\n".join(f"{tag} {digest} {path}" for path, tag, digest in sorted(outside)[:VERSIONS_COUNT])

    def _versions(self, word: Word, workdir: str) -> list[Version]:
        """Return one version for all the code that a word leads to, and one for each other file."""
        start = locate(word, self._read, workdir)
        if not start:
            return []
        paths = [join_path(self._base_dir, path) for path in used_files([word], self._read, workdir, _words_in)]
        code = [self._files[path].digest for path in paths if self._files[path].is_code]
        versions = [Version("", _digest(start, word.role, word.directory), _digest(*code))] if code else []
        for path in paths:
            file = self._files[path]
            if not file.is_code:
                watched_path = path if file.is_watched else ""
                versions.append(Version(watched_path, _digest(path, watched_path), _digest(file.digest)))
        return versions

    def _read(self, name: str) -> bytes | None:
        path = join_path(self._base_dir, name)
        is_wanted = path.isprintable() and not path.startswith(KERNEL_PATHS)
        has_room = len(self._files) < FILES_COUNT and self._left_bytes > 0
        if path not in self._files and is_wanted and has_room:
            with suppress(OSError):
                self._add(path)
        return self._files[path].text if path in self._files else None

    def _add(self, path: str) -> None:
        file = read_submitted(visit(path))
        if file is None:
            return
        self._left_bytes -= len(file.content)
        older = self._view.older_text(path) if self._view else None
        digest = file.digest or f"{file.size} {file.modified_ns}"
        text = b"" if is_data(file) else file.content
        if older is not None:
            digest = sha256(older).hexdigest()
            text = older
        is_code = file.is_script or path.endswith(CODE_SUFFIXES) or os.path.basename(path) in MAKEFILES
        self._files[path] = _File(text, digest, is_code, is_watched=not is_code and self._may_be_output(path))

    def _may_be_output(self, path: str) -> bool:
        """Return False only for stored settings whose writes ffd would have seen, so that any change is an edit."""
        if self._view is None or not self._runs_only_python or not self._view.stored.find(path):
            return True
        return False


def _words_in(word: Word, path: str, text: str) -> Iterable[Word]:
    if word.role == "makefile":
        return ()
    names = names_in(COMMENT.sub("", text), word.directory) if path.endswith(".py") else ()
    settings = [name for name in names if is_source(name.text) and not name.text.endswith(CODE_SUFFIXES)]
    return [*inputs_of(word, path, text), *settings]


def _digest(*words: str) -> str:
    return sha256("\0".join(words).encode(errors="surrogatepass")).hexdigest()[:12]
