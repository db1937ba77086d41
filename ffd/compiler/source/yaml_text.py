"""Parse YAML with source positions, using libyaml's event stream and the YAML 1.2 core schema.

In this schema, `no`, `on`, `12:30` and `2026-01-01` are strings, `010` is ten, `0o10` is eight, and `1e3` is a number.
Keys are always strings, and an alias shares the object of its anchor. Merge keys and non-core tags are not supported.

The parser never recurses or constructs arbitrary objects. PyYAML is imported on first use.
"""

import re
from contextlib import suppress
from typing import Any

from ffd.compiler.source.tree import FENCE_HINT, Builder, ParseAborted

_INT = re.compile(r"[-+]?[0-9]+", re.ASCII)
_OCTAL = re.compile(r"0o[0-7]+", re.ASCII)
_HEX = re.compile(r"0x[0-9a-fA-F]+", re.ASCII)
_FLOAT = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?", re.ASCII)
_KEYWORDS: dict[str, Any] = {
    **dict.fromkeys(("", "~", "null", "Null", "NULL")),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
    **dict.fromkeys((".inf", ".Inf", ".INF", "+.inf", "+.Inf", "+.INF"), float("inf")),
    **dict.fromkeys(("-.inf", "-.Inf", "-.INF"), float("-inf")),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), float("nan")),
}
_NUMBER_STARTS = frozenset("0123456789+-.")
_MAX_NUMBER_CHARS = 400
_TAG = "tag:yaml.org,2002:"
_CORE_TAGS = ("str", "int", "float", "bool", "null", "map", "seq")

_HINTS = (
    ("did not find expected ',' or", "inside { } or [ ], quote any string that contains `{`, `}`, `[`, `]` or `,`"),
    (
        "mapping values are not allowed",
        "quote the string if it contains `: `, or check for wrong indentation or a missing `:` on the previous line",
    ),
    ("could not find expected ':'", "add the missing `:`, or indent this line further if it belongs to a `|` block"),
    ("expected alphabetic or numeric", "quote any string that starts with `*` or `&`"),
    ("cannot start any token", "quote any string that starts with this character"),
    ("unexpected end of stream", "add the missing closing quote"),
    ("did not find expected key", "check the indentation of this line and the previous line"),
    ("did not find expected '-' indicator", "list items and map keys cannot be mixed at the same indentation"),
)
# For these errors, point to the start of the construct instead of the position where the parser gave up.
_REPORT_AT_START = ("could not find expected ':'", "unexpected end of stream")
NO_BREAK = "invalid YAML: found a non-breaking space"
# Non-breaking spaces and YAML 1.1's Unicode line breaks often come from text that was copied from a web page.
_NO_BREAK = re.compile(r"(^ *|[:-])\u00a0", re.MULTILINE)
_LINE_ENDS = re.compile("[\u0085\u2028\u2029]")
_TEXT_AFTER_QUOTES = re.compile(r"""[^"'#\n]*:[ \t]+("[^"\n]*"|'[^'\n]*')[ \t]*[^\s#,}\]]""")
_COLON_IN_EXPRESSION = re.compile(r"""[ \t]*(- |[\w-]+:[ \t]+)?[^"'\s|>{\[][^\n]*\$\{\{[^\n]*:[ \t]""")


def core_scalar(text: str) -> Any:
    """Convert an unquoted scalar to a Python value according to the YAML 1.2 core schema."""
    if text in _KEYWORDS:
        return _KEYWORDS[text]
    if text[0] not in _NUMBER_STARTS or len(text) > _MAX_NUMBER_CHARS:
        return text
    if _INT.fullmatch(text):
        return int(text)
    if _FLOAT.fullmatch(text):
        return float(text)
    if _OCTAL.fullmatch(text):
        return int(text[2:], 8)
    return int(text[2:], 16) if _HEX.fullmatch(text) else text


def read_yaml(text: str, builder: Builder) -> None:
    """Parse YAML and send its values and errors to the builder. Raise `ParseAborted` if a limit is exceeded."""
    import yaml

    reader = _Reader(text, builder)
    try:
        reader.read()
    except yaml.reader.ReaderError as error:
        offset = len(text.encode()[: error.position].decode("utf-8", "ignore"))  # libyaml reports a byte offset.
        hint = "remove it, or save the file as UTF-8"
        builder.fault(f"the character \\x{ord(text[offset]):02x} is not allowed", offset, hint)
    except yaml.MarkedYAMLError as error:
        problem = error.problem or "syntax error"
        mark = error.problem_mark or error.context_mark
        if error.context_mark and any(fragment in problem for fragment in _REPORT_AT_START):
            mark = error.context_mark
        offset = mark.index if mark else 0
        if text[offset : offset + 1] == "\t":
            builder.fault("invalid YAML: tabs cannot be used for indentation", offset, "indent with spaces")
            return
        end = text.find("\n", offset)
        if match := _NO_BREAK.search(text, 0, end if end >= 0 else len(text)):
            builder.fault(NO_BREAK, match.end() - 1, "replace the non-breaking space with a regular space")
            return
        if match := _LINE_ENDS.search(text, text.rfind("\n", 0, offset) + 1, offset + 1):
            message = f"invalid YAML: found an invisible line break (U+{ord(match[0]):04X})"
            builder.fault(message, match.start(), "delete the line and retype it")
            return
        if "nesting depth" in problem:
            raise builder.too_deep(offset) from None  # libyaml reads ahead and can reach its own limit first.
        context = f" {error.context}" if error.context else ""
        hint = next((hint for start, hint in _HINTS if start in problem), "")
        if text.startswith("```", offset):
            hint = FENCE_HINT
        elif _COLON_IN_EXPRESSION.match(text, text.rfind("\n", 0, offset) + 1):
            hint = "quote any string that contains `: `, even if the colon is inside ${{ }}"
        elif _TEXT_AFTER_QUOTES.match(text, text.rfind("\n", 0, offset) + 1):
            hint = "a YAML string ends at its closing quote: write `run: |` and put the command on the next line"
        builder.fault(f"invalid YAML: {problem}{context}", offset, hint)


def read_documents(text: str, builder: Builder) -> list[Any]:
    """Return the values of all documents in a YAML file, as far as they can be parsed. The last may be incomplete."""
    import yaml

    reader = _Reader(text, builder, allows_several=True)
    with suppress(yaml.YAMLError, ParseAborted):
        reader.read()
    return [*reader.earlier_documents, builder.positions.root]


class _Reader:
    """A single-pass reader of YAML events. `anchors` maps each anchor name to its value and node count."""

    def __init__(self, text: str, builder: Builder, *, allows_several: bool = False) -> None:
        import yaml

        self.builder = builder
        self._text = text
        self.anchors: dict[str, tuple[Any, int] | None] = {}
        self._anchor_sources: dict[str, str] = {}  # The source text of each anchored scalar.
        self._open_anchors: list[str | None] = []
        self._loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)(text)
        self._documents = 0
        self._allows_several = allows_several
        self.earlier_documents: list[Any] = []
        self._handlers = {
            yaml.ScalarEvent: self._scalar,
            yaml.MappingStartEvent: self._mapping,
            yaml.SequenceStartEvent: self._sequence,
            yaml.MappingEndEvent: self._end,
            yaml.SequenceEndEvent: self._end,
            yaml.AliasEvent: self._alias,
            yaml.DocumentStartEvent: self._document,
        }
        self._stream_end = yaml.StreamEndEvent

    def read(self) -> None:
        handlers, next_event = self._handlers, self._loader.get_event
        try:
            while True:
                event = next_event()
                kind = type(event)
                handler = handlers.get(kind)
                if handler is not None:
                    handler(event)
                elif kind is self._stream_end:
                    return
        finally:
            self._loader.dispose()

    def _document(self, event: Any) -> None:
        self._documents += 1
        if self._documents == 1:
            return
        if not self._allows_several:
            raise ParseAborted(
                "found a second YAML document, but a workflow file can contain only one", event.start_mark.index
            )
        self.earlier_documents.append(self.builder.positions.root)

    def _scalar(self, event: Any) -> None:
        builder = self.builder
        start = event.start_mark.index
        value = event.value
        if builder.wants_key:
            if value.strip("\u00a0") != value:
                offset = self._text.find("\u00a0", self._text.rfind("\n", 0, start) + 1)
                builder.fault(NO_BREAK, offset, "replace the non-breaking space with a regular space")
            builder.key(value, start)
            return
        tag = event.tag
        if tag is None:
            if event.implicit[0]:  # The scalar is unquoted.
                value = core_scalar(value)
        elif tag != "!":
            value = self._tagged(value, tag, start)
        end = event.end_mark.index
        if (event.anchor or tag) and not isinstance(value, str):
            start = end - len(event.value)  # Skip a prefix such as `&name` or `!!float`.
        builder.scalar(value, start, end)
        if event.anchor:
            self.anchors[event.anchor] = (value, 1)
            self._anchor_sources[event.anchor] = event.value

    def _tagged(self, value: str, tag: str, start: int) -> Any:
        self._check_tag(tag, start)
        return value if tag == _TAG + "str" else core_scalar(value)

    def _check_tag(self, tag: str | None, start: int) -> None:
        if tag not in (None, "!") and str(tag).removeprefix(_TAG) not in _CORE_TAGS:
            self.builder.fault("this YAML tag is not supported", start, "remove the tag")

    def _mapping(self, event: Any) -> None:
        self.builder.open_map(self._start(event))

    def _sequence(self, event: Any) -> None:
        self.builder.open_list(self._start(event))

    def _start(self, event: Any) -> int:
        start: int = event.start_mark.index
        if self.builder.wants_key:
            raise ParseAborted("a key must be a string, not a map or a list", start)
        self._check_tag(event.tag, start)
        if event.anchor:
            self.anchors[event.anchor] = None  # Mark the value as incomplete to detect recursive aliases.
        self._open_anchors.append(event.anchor)
        return start

    def _end(self, event: Any) -> None:
        anchor = self._open_anchors.pop()
        value, nodes_count = self.builder.close()
        if anchor:
            self.anchors[anchor] = (value, nodes_count)

    def _alias(self, event: Any) -> None:
        builder = self.builder
        start, name = event.start_mark.index, event.anchor
        target = self.anchors.get(name)
        if target is None:
            message = (
                f"alias `*{name}` refers to a value that contains it"
                if name in self.anchors
                else f"undefined anchor `&{name}`"
            )
            builder.fault(message, start)
            target = ("", 1)
        value, nodes_count = target
        if builder.wants_key:
            if not isinstance(value, str):
                raise ParseAborted("a key must be a string", start)
            builder.key(value, start)
            return
        if name in self._anchor_sources:
            builder.positions.anchored[start] = self._anchor_sources[name]
        builder.shared(value, nodes_count, start, event.end_mark.index)
