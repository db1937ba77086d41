"""Escape the text that an expression puts into a YAML or JSON file, so that a parser reads the same text.

    template            value        written
    a: "Say ${{ x }}"   "hi"         a: "Say \\"hi\\""
    a: '${{ x }}'       it's         a: 'it''s'
    a: ${{ x }}         Q: why #1    a: "Q: why #1"

In a block scalar (`|`), each further line of the text is indented. Unquoted text that is a YAML value by itself, such
as `true`, `5` or `[1, 2]`, keeps that meaning.
"""

import json
import re
from functools import lru_cache
from typing import Literal, NamedTuple

from ffd.core.expr.limits import ExprError
from ffd.core.spec import Template

_HOLE = "\0"  # stands for an expression, since no template can contain this character
_TOKENS = r"""
    (?P<double> "(?:[^"\\]++|\\.)*"? )
  | (?P<single> '(?:[^']++|'')*'? )
  | (?P<open> [\[{] ) | (?P<close> [\]}] )
  | \#[^\n]*+ | \s++ | [-?](?=\s) | [,:]
"""
_IN_FLOW = re.compile(_TOKENS + r"| (?:[^\s,:\[\]{}]++ | :(?=[^\s,\[\]{}]) | [ \t]++(?!\#))+", re.VERBOSE | re.DOTALL)
_IN_BLOCK = re.compile(
    _TOKENS
    + r"""
  | (?P<block> [|>][-+\d]{0,2} (?:[ \t]++\#[^\n]*+)? \s*\n
      (?P<indent>[ ]++) [^\n]*+ (?:\n (?:(?P=indent)[^\n]*+ | [ \r]*+(?=\n)))* )
  | (?:[^\s:]++ | :(?=\S) | [ \t]++(?=[^\s\#]))+
""",
    re.VERBOSE | re.DOTALL,
)
_UNPRINTABLE = r"\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff"  # JSON leaves these as they are, but YAML needs an escape.
_NEEDS_DOUBLE_QUOTES = re.compile(rf"[\x00-\x08\n-\x1f{_UNPRINTABLE}]")
_NOT_PLAIN = re.compile(r"\t|\s#|:\s|[:\s]\Z|\A[\s*&!|>%@`#,\]}]|\A[-?](?:\s|\Z)|\A(?:=|<<)\Z")
_OWN_SYNTAX = ("[", "{", '"', "'", "\n")  # Unquoted text that starts like this is a piece of YAML.
_ALWAYS_SAFE = re.compile(r"-?[\w./+][\w./+-]*")


def escaped(text: str, template: Template, number: int) -> str:
    """Return what to write for `text`, the value of expression `number` (from 0) in a YAML or JSON template."""
    return text if _ALWAYS_SAFE.fullmatch(text) else _quotings(template)[number].escape(text)


class Quoting(NamedTuple):
    """The kind of YAML scalar around an expression. It is "value" if the expression is a whole, unquoted value."""

    style: Literal["double", "single", "block", "value", "other"]
    indent: str = ""

    def escape(self, text: str) -> str:
        """Return what to write for `text`. Raise `ExprError` if single quotes cannot hold it."""
        if self.style == "double":
            return _double_quoted(text)[1:-1]
        if self.style == "block":
            return text.replace("\n", f"\n{self.indent}")
        if self.style == "single":
            if _NEEDS_DOUBLE_QUOTES.search(text):
                raise ExprError("files: YAML's single quotes cannot hold line breaks or control codes; use double ones")
            return text.replace("'", "''")
        is_text = self.style == "value" and not text.startswith(_OWN_SYNTAX)
        if is_text and (_NOT_PLAIN.search(text) or _NEEDS_DOUBLE_QUOTES.search(text)):
            return _double_quoted(text)
        return text


def _double_quoted(text: str) -> str:
    quoted = json.dumps(text, ensure_ascii=False)
    return re.sub(f"[{_UNPRINTABLE}]", lambda match: f"\\u{ord(match[0]):04x}", quoted)


@lru_cache(maxsize=16)
def _quotings(template: Template) -> tuple[Quoting, ...]:
    """Return the quoting of each expression in the template of a YAML or JSON file."""
    source = _HOLE.join(template.parts[::2])
    quotings: list[Quoting] = []
    offset = depth = 0
    last = source.rfind(_HOLE)
    while offset <= last:
        token = (_IN_FLOW if depth else _IN_BLOCK).match(source, offset)
        assert token is not None  # Every character starts some token.
        offset = token.end()
        kind = token.lastgroup
        quoting = Quoting("other")
        if kind == "open":
            depth += 1
        elif kind == "close":
            depth = max(depth - 1, 0)
        elif kind == "double":
            quoting = Quoting("double")
        elif kind == "single":
            quoting = Quoting("single")
        elif kind == "block":
            quoting = Quoting("block", token["indent"])
        elif token[0] == _HOLE and not depth and source.endswith((": ", "- "), 0, token.start()):
            quoting = Quoting("value")
        quotings += [quoting] * token[0].count(_HOLE)
    return tuple(quotings)
