"""Parse and render string templates that contain `${{ }}` expressions.

A substituted value is never interpreted again as an expression or as shell code. `ffd.compiler.script` handles
expressions in shell scripts.

`Template.parts` alternates between literal text and expressions, so the odd indices are the expressions.
"""

import re
from collections.abc import Callable
from typing import Any

import msgspec

from ffd.core.expr.lexer import TOKEN
from ffd.core.expr.limits import LIMITS, ExprError, Problem
from ffd.core.expr.yaml_strings import escaped
from ffd.core.spec import Template, Text

OPEN, CLOSE = "${{", "}}"
YAML_FILE = re.compile(r"\.ya?ml\b")
CONTEXT_CHARS = 100  # how much of the text around an expression `is_yaml_value` needs
_BEFORE_VALUE = re.compile(r"(?:(?:\A|[\n\[,])[ \t]*|[:-][ \t]+)\Z")
_AFTER_VALUE = re.compile(r"""[ \t]*(?:\Z|[\r\n,\]}"]|[ \t][#>])""")
_STRING_OR_EXPONENT = re.compile(r'"(?:[^"\\]++|\\.)*+"|(\d++)(\.\d++)?e([-+]?)')


def parse_text(source: str) -> Text:
    """Parse a string into a `Template`, or return it unchanged if it contains no `${{`.

    Whitespace around each expression is stripped. Expressions may contain quotes and braces, as in `${{ "}}" }}` and
    `${{ {"a": {"b": 1}}.a.b }}`. To produce a literal `${{`, write `${{ "${{" }}`.

    Raises:
        ExprError: An expression is empty or unclosed. The error includes its offset.
    """
    offset = source.find(OPEN)
    if offset < 0:
        return source
    parts: list[str] = []
    consumed = 0
    while offset >= 0:
        end = _find_closing(source, offset + len(OPEN))
        if end < 0 and len(source) - offset > LIMITS.source_bytes:
            raise ExprError.of(
                [Problem(f"the expression is never closed or is longer than {LIMITS.source_bytes} bytes", offset)]
            )
        if end < 0:
            hint = f"add the closing {CLOSE}, and check for unclosed quotes or brackets in the expression"
            raise ExprError.of([Problem(f"`{OPEN}` is never closed", offset, hint)])
        expression = source[offset + len(OPEN) : end].strip()
        if not expression:
            raise ExprError.of([Problem(f"`{OPEN} {CLOSE}` must contain an expression", offset)])
        parts += [source[consumed:offset], expression]
        consumed = end + len(CLOSE)
        offset = source.find(OPEN, consumed)
    return Template((*parts, source[consumed:]))


def _find_closing(source: str, start: int) -> int:
    """Return the offset of the `}}` that closes an expression, or -1 if there is none within the length limit."""
    depth = 0
    offset = start
    last = min(len(source), start + LIMITS.source_bytes + len(CLOSE))
    while offset < last:
        match = TOKEN.match(source, offset, last)
        if match is None:
            return -1
        text = match.group()
        if text.startswith("//"):
            offset += 2  # Keep scanning, because the closing braces may be in a comment: `${{ a // why }}`.
            continue
        if text == "{":
            depth += 1
        elif text == "}":
            if depth == 0:
                return offset if source.startswith(CLOSE, offset) else -1
            depth -= 1
        offset = match.end()
    return -1


def render_text(text: Text, evaluate: Callable[[str], Any], *, limit_bytes: int = LIMITS.text_bytes) -> Any:
    """Render a template, calling `evaluate(source)` for each expression.

    A template that consists of a single expression keeps the value's type. Any other template produces a string of at
    most `limit_bytes`.
    """
    if isinstance(text, str):
        return text
    if len(text.parts) == 3 and not text.parts[0] and not text.parts[2]:
        return evaluate(text.parts[1])
    return _check_string(_render_up_to(text, evaluate, limit_bytes), limit_bytes)


def render_content(text: Text, evaluate: Callable[[str], Any], *, path: str = "") -> str:
    """Render a template as the contents of a file, in which any character is allowed.

    If `path` names a YAML or JSON file, text is escaped for it, and a whole YAML value is written by `yaml_text`.

    Raise `ExprError` if the rendered template has more than `LIMITS.files_bytes` characters.
    """
    if isinstance(text, str):
        return text
    content = _render_up_to(text, evaluate, LIMITS.files_bytes, path)
    if len(content) > LIMITS.files_bytes:
        raise ExprError(f"a file in `files` is longer than {LIMITS.files_bytes:,} bytes", field="files_bytes")
    return content


def _render_up_to(text: Template, evaluate: Callable[[str], Any], limit_chars: int, path: str = "") -> str:
    """Render a template, but stop as soon as the result is longer than `limit_chars`.

    A result over the limit may be incomplete, so the caller must check the length and reject it.
    """
    is_yaml = bool(path) and YAML_FILE.search(path) is not None
    needs_escapes = path.endswith((".yaml", ".yml", ".json", ".jsonl"))
    pieces: list[str] = []
    length = 0
    for index, part in enumerate(text.parts):
        piece = part
        if index % 2:
            write = yaml_text if is_yaml and _is_whole_value(text, index) else stringify
            piece = write(evaluate(part))
            if needs_escapes:
                piece = escaped(piece, text, index // 2)
        pieces.append(piece)
        length += len(piece)
        if length > limit_chars:
            break
    return "".join(pieces)


def render_string(value: Any, *, limit_bytes: int = LIMITS.text_bytes) -> str:
    """Convert a value to a string for use as a command-line argument or environment variable.

    Raise `ExprError` if the string is longer than `limit_bytes` or contains a NUL character.
    """
    return _check_string(stringify(value), limit_bytes)


def stringify(value: Any) -> str:
    """Return a string unchanged, and encode any other value as compact JSON."""
    if isinstance(value, str):
        return value
    try:
        return msgspec.json.encode(value).decode()
    except UnicodeEncodeError:
        raise ExprError("the value contains a string that is not valid Unicode") from None


def yaml_text(value: Any) -> str:
    """Convert a value like `stringify`, but write 1e-8 as `1.0e-8` and 2e16 as `2.0e+16`.

    YAML 1.1, and so PyYAML, reads an exponent form without a point and a sign as a string. Other text keeps the short
    form, because it may be a path that must not change, such as `out/lr1e-8`.
    """
    if isinstance(value, str):
        return value
    return _STRING_OR_EXPONENT.sub(_with_point_and_sign, stringify(value))


def _with_point_and_sign(match: re.Match[str]) -> str:
    digits, fraction, sign = match.groups()
    if digits is None:
        return match.group()
    return f"{digits}{fraction or '.0'}e{sign or '+'}"


def is_yaml_value(before: str, after: str) -> bool:
    """Return whether an expression between these texts is a whole value, as in `lr: X`, and not as in `out/lr_X`."""
    return _BEFORE_VALUE.search(before[-CONTEXT_CHARS:]) is not None and _AFTER_VALUE.match(after) is not None


def _is_whole_value(text: Template, index: int) -> bool:
    """Apply `is_yaml_value` to the expression in `text.parts[index]`. An `x` stands for each adjacent expression."""
    before = text.parts[index - 1][-CONTEXT_CHARS:]
    if index > 1:
        before = f"x{before}"
    after = text.parts[index + 1][:CONTEXT_CHARS]
    if index + 2 < len(text.parts):
        after = f"{after}x"
    return is_yaml_value(before, after)


def _check_string(text: str, limit_bytes: int) -> str:
    if "\0" in text:
        raise ExprError("arguments and environment variables cannot contain a NUL character")
    if len(text) > limit_bytes or len(text.encode("utf-8", "replace")) > limit_bytes:
        raise ExprError(
            f"the rendered string is longer than {limit_bytes} bytes (limit text_bytes)", field="text_bytes"
        )
    return text
