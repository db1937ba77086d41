"""Outputs: what a task gave, read by the types that its document declares, and bounded. Used by `observe`.

Values come as JSON (SDK) or as raw text (`name=value` lines in $FFD_OUTPUT); text is read by the declared type.

When they are read the work is done, so a wrong word costs no more than the word. A task that declares `loss: float` and
`steps: int` and writes

    loss=nan
    steps=500
    lss=0.31

has succeeded with `{steps: 500, lss: "0.31"}` and two warnings: "output loss is not kept: JSON has no NaN and no
infinity, got 'nan'" and "output lss is not declared". An expression that reads `loss` fails its own task, with that
warning as the reason.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from ffd.core.limits import Limits
from ffd.core.spec import OutputType, Task

SHOWN_CHARS = 200  # of a value that does not fit its declaration: the warning is all that is kept of it
ENDLESS = ("nan", "inf", "infinity")  # as Python and C print them: what a diverged training gives
BESIDE_BYTES = 4  # quotes, colon and comma beside a name and its value
ROOM_LEVELS = 32  # lists and maps, and calls of ours, that a value may stand in when it is encoded again
MOST_LEVELS = 900  # of a value itself: what one Python stores every other can read
_json_bytes = msgspec.json.Encoder().encode
_row_bytes = msgspec.msgpack.Encoder().encode


class OutputFault(Exception):
    """What is odd about an output, in words for the user; `field` names the output or the limit. `is_slip`: only a word
    is wrong, so it fails nobody; a caller who gave any other is told."""

    def __init__(self, message: str, field: str, code: str = "output", *, is_slip: bool = False) -> None:
        super().__init__(message)
        self.field = field
        self.code = code
        self.is_slip = is_slip


def read_outputs(
    task: Task, pairs: Iterable[tuple[str, Any]], before: Mapping[str, Any], limits: Limits, *, is_text: bool = False
) -> tuple[dict[str, Any], dict[str, OutputFault]]:
    """(values to commit, faults by output). Later pairs replace earlier ones. What is not declared is kept as it came;
    what does not fit its declaration, or a limit, is not. `before`: what the attempt already committed (counts for the
    limit). `is_text`: string values are raw text, to be read by the declared type."""
    given: dict[str, Any] = {}
    faults: dict[str, OutputFault] = {}
    total = len(_json_bytes(before))
    for name, value in dict(pairs).items():
        declared = task.outputs.get(name)
        try:
            typed = value if declared is None else _typed(name, value, declared, is_text)
            more = _bounded_size(name, typed, limits) + len(name.encode()) + BESIDE_BYTES
            if total + more > limits.output_bytes:
                raise _too_large(
                    f"with output {name} the attempt has", total + more, "output_bytes", limits.output_bytes
                )
        except OutputFault as fault:
            faults[name] = fault
            continue
        given[name] = typed
        total += more
        if declared is None:
            said = f"output {name} is not declared: it is kept, but no expression can read it"
            faults[name] = OutputFault(said, name, is_slip=True)
    return given, faults


def never_set(task: Task, given: Mapping[str, Any]) -> dict[str, str]:
    """A warning for each declared output that a successful attempt lacks."""
    words = {False: "output {} is declared, but was not set", True: "artifact {} was not registered"}
    return {name: words[task.is_artifact(name)].format(name) for name in task.outputs if name not in given}


def _bounded_size(name: str, value: Any, limits: Limits) -> int:
    try:
        size = size_bytes(value)
    except ValueError as error:
        raise OutputFault(f"output {name} {error}", name) from None
    if size > limits.output_value_bytes:
        raise _too_large(f"output {name} has", size, "output_value_bytes", limits.output_value_bytes)
    return size


def _too_large(what: str, have: int, limit: str, most: int) -> OutputFault:
    return OutputFault(f"{what} {have:,} bytes, more than limits.{limit} ({most:,})", f"limits.{limit}", "limit")


def size_bytes(value: Any) -> int:
    """Of the value as JSON. ValueError says why no row, and no answer, could hold it."""
    held = value
    for _ in range(ROOM_LEVELS):
        held = [held]
    try:
        _row_bytes(held)
        text = _json_bytes(value)
        if text.count(b"[") + text.count(b"{") > MOST_LEVELS and _is_deeper(value, MOST_LEVELS):
            raise RecursionError
        return len(text)
    except OverflowError:
        raise ValueError("holds a whole number beyond 64 bits: write it as text") from None
    except RecursionError:
        raise ValueError("is nested too deeply") from None


def _is_deeper(value: Any, levels: int) -> bool:
    """Do more lists and maps stand in each other?"""
    inner = [value]
    for _ in range(levels):
        children = (child for outer in inner for child in (outer.values() if isinstance(outer, dict) else outer))
        inner = [child for child in children if isinstance(child, dict | list)]
        if not inner:
            return False
    return True


def _typed(name: str, value: Any, declared: OutputType, is_text: bool) -> Any:
    read = _READ_TEXT[declared] if is_text and isinstance(value, str) else _CHECK[declared]
    try:
        return read(value)
    except (ValueError, msgspec.DecodeError, RecursionError):
        words = repr(value)
        got = words if len(words) <= SHOWN_CHARS else words[: SHOWN_CHARS - 3] + "..."
        said = f"output {name} is declared {declared}"
        if declared == "float" and str(value).strip().lower().lstrip("+-") in ENDLESS:
            said = f"output {name} is not kept: JSON has no NaN and no infinity"
        raise OutputFault(f"{said}, got {got}", name, is_slip=True) from None


def _string(value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError
    return value


def _int(value: Any) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not -(2**63) <= value < 2**63:
        raise ValueError
    return value


def _float(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise ValueError
    return float(value)


def _bool(value: Any) -> bool:
    if not isinstance(value, bool):
        raise ValueError
    return value


def _json(value: Any) -> Any:
    return value


def _plain(text: str) -> str:
    """Python reads `1_000` and other scripts' digits as numbers; nothing else does."""
    if "_" in text or not text.isascii():
        raise ValueError
    return text


def _bool_text(text: str) -> bool:
    """As documents have them, and as Python prints them."""
    if text not in ("true", "True", "false", "False"):
        raise ValueError
    return text in ("true", "True")


_CHECK: dict[OutputType, Callable[[Any], Any]] = {
    "string": _string,
    "int": _int,
    "float": _float,
    "bool": _bool,
    "json": _json,
    "uri": _string,
}
_READ_TEXT: dict[OutputType, Callable[[str], Any]] = {
    "string": _string,
    "int": lambda text: _int(int(_plain(text))),
    "float": lambda text: _float(float(_plain(text))),
    "bool": _bool_text,
    "json": msgspec.json.decode,
    "uri": _string,
}
