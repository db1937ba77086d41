"""Select the real sub-workflow files among the `documents` of a submission. Only these may be stored or shown.

A client sends every file whose name follows `use:` anywhere in the text, so it can send a file that is private:

    # Service account to use: key.json        sent, but dropped here
    tasks:
      train: {use: ./train.yaml}              kept, as are the files that its tasks use

Releases before 0.11.0 stored all of them, so the files are also selected whenever a run or schedule is read. The
selection reads the same `use` fields as the compiler. It needs no parameters, and also works for a file that no longer
compiles. Parsing a large file is slow, so async code should call these functions in a thread.
"""

import posixpath
from typing import Protocol

from msgspec.structs import replace

from ffd.compiler.expansion import task_maps
from ffd.compiler.source import parse_source
from ffd.core.repeats.source_files import SourceFiles, source_of, with_source
from ffd.core.spec import Spec
from ffd.portable.subworkflow_files import resolve_path


class Files(Protocol):
    """A workflow file with the files that were sent with it, such as a `Submission` or `SourceFiles`."""

    @property
    def filename(self) -> str: ...
    @property
    def format(self) -> str: ...
    @property
    def source(self) -> bytes: ...
    @property
    def documents(self) -> dict[str, bytes]: ...


def used_documents(files: Files) -> dict[str, bytes]:
    """Return the documents that a task includes, directly or indirectly, and the link markers on their paths.

    A marker is an empty entry such as `steps/..`, which says that `steps` is a symbolic link (see `subworkflow_files`).
    """
    documents = files.documents
    if not documents:
        return {}
    used: set[str] = set()

    def leaves_link(marker: str) -> bool:
        if marker in documents:
            used.add(marker)
        return marker in documents

    main = parse_source(files.source, files.filename, files.format)
    pending = [(main.mapping, files.filename)]
    while pending:
        workflow, filename = pending.pop()
        for task in task_maps(workflow) if isinstance(workflow, dict) else ():
            use = task.get("use")
            if isinstance(use, dict):
                pending.append((use, filename))
            elif isinstance(use, str):
                path = resolve_path(posixpath.join(posixpath.dirname(filename), use), leaves_link)
                if path in documents and path not in used:
                    used.add(path)
                    pending.append((parse_source(documents[path], path).mapping, path))
    return {path: content for path, content in documents.items() if path in used}


def with_used_source(spec: Spec, files: Files) -> Spec:
    """Add the workflow file and its real sub-workflow files to a compiled definition."""
    return with_source(spec, SourceFiles(files.filename, files.format, files.source, used_documents(files)))


def used_source_of(spec: Spec) -> SourceFiles | None:
    """Return the files of a run that a reader may see, or None if a release before 0.10.0 stored `spec`."""
    files = source_of(spec)
    return None if files is None else replace(files, documents=used_documents(files))
