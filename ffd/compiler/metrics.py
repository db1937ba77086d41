"""Compile a task's `metrics`, which says where the task wrapper finds the metrics of a program without the SDK.

    metrics:
      tensorboard: runs
      regex: loss (?P<loss>.+)

Both fields are packed into `env` (see `core.packed_env`). The daemon never matches the pattern.
"""

import re
import warnings
from functools import lru_cache

from msgspec import UNSET

from ffd.compiler.diagnostics import Path
from ffd.compiler.interpolation import TextReader
from ffd.compiler.raw import RawTask
from ffd.core.packed_env import pack_metrics
from ffd.core.spec import Text
from ffd.core.spec_rules.locations import MAX_METRICS_CHARS, directory_error
from ffd.core.text import quote


def read_metrics(name: str, raw: RawTask, path: Path, texts: TextReader, has_code: bool) -> dict[str, Text]:
    """Validate the `metrics` of the task `name`, and return their entries for its `env`."""
    assert raw.metrics is not UNSET
    directory, pattern, faults, path = raw.metrics.tensorboard, raw.metrics.regex, texts.faults, (*path, "metrics")
    entries: dict[str, Text] = {}
    if directory is UNSET and pattern is UNSET and raw.metrics.pause_on_nan is UNSET:
        faults.add(path, "expected `tensorboard` or `regex`", hint="for example, metrics: {tensorboard: runs}")
    if directory is not UNSET:
        entries |= pack_metrics("tensorboard", texts.text(name, directory, (*path, "tensorboard")))
        if message := directory_error(directory):
            faults.add((*path, "tensorboard"), message)
        elif _is_shared_by_items(directory, raw, has_code):
            message = (
                f"all items of this fan-out task may write to {quote(directory)}, and their curves may get mixed up"
            )
            hint = "give each item its own directory, such as runs/$FFD_ITEM, or add `code: .` to the workflow"
            faults.add((*path, "tensorboard"), message, hint=hint, warning=True)
    if pattern is not UNSET:
        entries |= pack_metrics("regex", pattern)
        if message := _pattern_error(pattern):
            faults.add((*path, "regex"), message, hint=r"for example, 'step (?P<step>\d+): loss (?P<loss>\S+)'")
    return entries


def _is_shared_by_items(directory: str, raw: RawTask, has_code: bool) -> bool:
    workdir = "" if raw.workdir is UNSET else raw.workdir
    path = directory if directory.startswith(("/", "$")) or not workdir else f"{workdir}/{directory}"
    is_private = (has_code or raw.inputs is not UNSET) and not path.startswith(("/", "$"))
    is_fanout = raw.foreach is not UNSET or raw.matrix is not UNSET
    return is_fanout and not is_private and "$" not in path.replace("$FFD_RUN_DIR", "")


@lru_cache(64)
def _pattern_error(pattern: str) -> str:
    if len(pattern) > MAX_METRICS_CHARS or "${{" in pattern or "\0" in pattern:
        return (
            f"expected a regular expression of at most {MAX_METRICS_CHARS:,} characters without ${{{{ }}}} expressions"
        )
    try:
        with warnings.catch_warnings(action="ignore"):  # Compiling, unlike parsing, can take seconds.
            names = re._parser.parse(pattern).state.groupdict.keys()  # type: ignore[attr-defined]
    except (re.error, OverflowError, RecursionError, ValueError) as error:
        return f"invalid regular expression: {error}"
    if "\n" in pattern and not re.match(r"\(\?\w*x", pattern):
        return "the pattern has a line break, but is matched against single lines; write it on one line, or after |-"
    return "" if names - {"step"} else "the pattern needs a named group for each metric, besides the optional `step`"
