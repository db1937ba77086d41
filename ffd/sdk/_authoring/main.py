"""Build a Python workflow's document for the command line: `python -m ffd.sdk._authoring.main FILE NAME OUTPUT`."""

from __future__ import annotations

import os
import runpy
import shlex
import sys
import traceback
from types import TracebackType

# The unused imports load standard modules, such as `email`, before a file beside the workflow can hide them.
from ffd.sdk._authoring import call_targets, operator_hooks, partial_text, returned_files, string_watch  # noqa: F401
from ffd.sdk._authoring.placeholders import AuthoringError
from ffd.sdk._authoring.stale_bytecode import ignore_stale_bytecode
from ffd.sdk._authoring.workflows import Workflow
from ffd.sdk.blob_store import client  # noqa: F401
from ffd.sdk.pinning import pin_standard_modules
from ffd.sdk.snapshots.import_path import comes_last


def main(path: str, name: str, output: str, code_dir: str = "") -> None:
    """Import the file `path`, and write the document of its workflow `name`, or of its only one, to `output`.

    `code_dir` is the value of `--code`.
    """
    directory = package_root = os.path.dirname(os.path.abspath(path))
    module = os.path.splitext(os.path.basename(path))[0]
    while os.path.exists(os.path.join(package_root, "__init__.py")):
        package_root, package = os.path.split(package_root)
        module = f"{package}.{module}"
    pin_standard_modules()
    ignore_stale_bytecode()
    sys.path.insert(0, package_root)
    for root in filter(None, (directory, code_dir and os.path.abspath(code_dir))):  # as in a task
        sys.path.insert(len(sys.path) if comes_last(f"{root}/src") else 1, f"{root}/src")
    sys.path += [os.path.abspath(code_dir)] if code_dir else []
    sys.argv = [path]
    is_importable = all(part.isidentifier() for part in module.split(".")) and module not in sys.modules
    names = vars(__import__(module, fromlist=["_"])) if is_importable else runpy.run_path(path)
    workflows = {key: value for key, value in names.items() if isinstance(value, Workflow)}
    if not workflows:
        hint = f"mark one with @ffd.workflow, or run the file as a job: ffd run -- python {shlex.quote(path)}"
        raise AuthoringError(f"{path} defines no workflow", hint=hint)
    if name not in workflows and (name or len(workflows) != 1):
        hint = f"write {path}:NAME with one of: {', '.join(workflows)}"
        raise AuthoringError(f"{path} has no workflow {name!r}" if name else "which workflow?", hint=hint)
    text, _ = (workflows[name] if name else next(iter(workflows.values())))._build(code_dir)
    with open(output, "w", encoding="utf-8") as file:
        file.write(text)


def show_error(kind: type[BaseException], error: BaseException, frames: TracebackType | None) -> None:
    """Print an authoring error with the user's line, and any other exception with the user's part of its traceback."""
    package_dir = os.path.dirname(os.path.dirname(__file__))
    own = [each for each in traceback.extract_tb(frames) if not each.filename.startswith((package_dir, "<"))]
    if isinstance(error, AuthoringError):
        place = f"{os.path.relpath(own[-1].filename)}:{own[-1].lineno}: " if own else ""
        print(f"{place}{error.message}" + (f"\n  hint: {error.hint}" if error.hint else ""), file=sys.stderr)
    else:
        print(
            "".join([*traceback.format_list(own), *traceback.format_exception_only(kind, error)]),
            end="",
            file=sys.stderr,
        )


if __name__ == "__main__":
    sys.excepthook = show_error
    main(*sys.argv[1:])
