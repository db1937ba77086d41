"""Write and read the files of `ffd.Pickled` values. Only a task with such an annotation imports this module.

A file is one ordinary pickle. It starts with a string that is pushed and popped again, so that a failed load can name
the producer even if the file has passed through sub-workflows:

    PROTO 5    UNICODE "the output `model` of train"    POP    the pickle of the value
"""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Mapping
from typing import Any

from ffd.sdk._authoring.pickled import PICKLED
from ffd.sdk.context import read_env
from ffd.sdk.reporting.local_rank import is_first_process

PROTOCOL = 5  # fixed, so that tasks with different Python versions can read each other's files
MAX_LABEL_BYTES = 500
LABEL_START = pickle.PROTO + bytes([PROTOCOL]) + pickle.UNICODE


def load(path: str, argument: str) -> Any:
    """Load an input, or end the task with an error. `argument` describes the parameter that receives it."""
    origin = "a file that is not an ffd.Pickled result"
    try:
        with open(path, "rb") as file:
            first_line = file.readline(MAX_LABEL_BYTES)
            if first_line.startswith(LABEL_START):
                origin = first_line.removeprefix(LABEL_START).decode("raw_unicode_escape", "replace").strip()
            file.seek(0)
            return pickle.load(file)  # noqa: S301 (the task asks for it)
    except Exception as error:  # noqa: BLE001 (loading runs the code of any class)
        hint = "both tasks need the same classes and library versions"
        sys.exit(f"ffd: error: cannot unpickle {argument} from {origin}: {type(error).__name__}: {error}; {hint}")


def store(results: Any, hints: Mapping[str, Any], places: Mapping[str, str], function: str) -> dict[str, Any]:
    """Write each result that is annotated as `Pickled` to its artifact file, and return the other results.

    In a gang, only the first process of the first replica writes the files.

    Args:
        results: The values that the task's function returned, by name.
        hints: The annotation of each result.
        places: The path of each artifact, under the key `FFD_ARTIFACT_<name>`.
        function: The function's name, for error messages.
    """
    others = {}
    if isinstance(results, dict):
        others = {name: value for name, value in results.items() if hints.get(name) is not PICKLED}
    env = read_env()
    if env.rank != env.first_rank or not is_first_process():
        return others
    for name, hint in hints.items():
        if hint is not PICKLED:
            continue
        if not isinstance(results, dict) or name not in results:
            sys.exit(f"ffd: error: {function} must return a dict with the key `{name}`; its value may be None")
        dump(results[name], places[f"FFD_ARTIFACT_{name}"], f"the output `{name}` of {function}")
    return others


def dump(value: Any, path: str, label: str) -> None:
    try:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            file.write(LABEL_START + label.encode("raw_unicode_escape") + b"\n" + pickle.POP)
            pickle.dump(value, file, PROTOCOL)
    except OSError as error:
        sys.exit(f"ffd: error: cannot write {label}: {error}")
    except Exception as error:  # noqa: BLE001 (pickling runs the code of any class)
        hint = "leave out lambdas, local classes and open resources, or save it yourself and return an ffd.File"
        sys.exit(f"ffd: error: cannot pickle {label}: {type(error).__name__}: {error}; {hint}")
