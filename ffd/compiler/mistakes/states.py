"""Refuse a comparison with a state that never occurs, such as Argo's `Failed`.

Such a comparison always has the same result, so `when: tasks.train.state != "Failed"` publishes a failed training.

To find comparisons, an expression is reduced to its *shape*, which has one character for each token:

    tasks.a.state in ["failed", "Error"] && params.alert
    S             @  [L       , L      ] && x

`S` is a state, `L` a string literal, `@` the operator `in`, and `x` any other name or number.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from ffd.compiler.diagnostics import MISTAKE, Diagnostics, Path
from ffd.compiler.interpolation import Site
from ffd.core.expr import read
from ffd.core.expr.lexer import tokenize
from ffd.core.spec_rules.limits import DocumentLimits
from ffd.core.text import quote
from ffd.portable.command_words import COMMENT

RUN_STATES: Final = ("succeeded", "failed", "cancelled")
TASK_STATES: Final = ("succeeded", "failed", "skipped", "cancelled")
_SYNONYMS: Final = {
    **dict.fromkeys(("success", "successful", "completed", "complete"), "succeeded"),
    **dict.fromkeys(("error", "errored", "failure"), "failed"),
    "omitted": "skipped",
    "canceled": "cancelled",
}

_STATE: Final = r"(?:run|tasks\.\w+)\.state"
_PLAIN_STRING: Final = re.compile(r"""(["'])[^"'\\]*\1""")
_VARIABLE: Final = re.compile(rf"(?<![\w.])(?:{_STATE}\b|(?!in\b)[A-Za-z_]\w*(?:\.\w+)*)")
_TASK_STATE_LIST: Final = re.compile(r"\[(?:\s*(tasks\.\w+\.state)\s*+,?)+\s*\]")
# These two match a shape. The operands of a comparison must be whole, unlike in `S == L + x`.
_COMPARISON: Final = re.compile(r"(?<![^(\[{,&|?:])[SL](?:[=!]=[SL]|@\[[SLx,]*\])(?![^)\]},&|?:])")
_GROUPED: Final = re.compile(r"(?<!x)\([SL]\)$")

_INSERTED: Final = rf"""["']?\$\{{\{{\s*(?P<state>{_STATE})\s*\}}\}}["']?"""
_WORD: Final = r"""["']?(?P<word>[A-Za-z]+)["']?"""
# A test in a script, as in `[ "${{ run.state }}" = Failed ]`, with the operands in either order.
_SHELL_TESTS: Final = tuple(
    re.compile(rf"(?<!\S){left}[ \t]+(?:==?|!=)[ \t]+{right}(?![^\s;])")
    for left, right in ((_INSERTED, _WORD), (_WORD, _INSERTED))
)


class _Term(NamedTuple):
    """A token or a variable, with its character in the shape. `text` is a state's variable or a string's value."""

    symbol: str
    text: str
    start: int


def warn_of_unknown_states(sites: Iterable[Site], faults: Diagnostics, limits: DocumentLimits) -> None:
    """Check the comparisons in a workflow's expressions."""
    for site in sites:
        if ".state" not in site.source or len(site.source) > limits.expressions.source_bytes:
            continue
        for state, literal in _comparisons(_terms(site.source)):
            if problem := _describe(state.text, literal.text):
                message, hint = problem
                faults.add(
                    site.path,
                    message,
                    hint=hint,
                    text=site.source,
                    template=site.template,
                    offset=literal.start,
                    code=MISTAKE,
                )


def warn_of_unknown_states_in_script(script: str, path: Path, faults: Diagnostics) -> None:
    """Check the comparisons that a shell script makes with a state that an expression inserts."""
    commands = COMMENT.sub("", script)
    for pattern in _SHELL_TESTS:
        for match in pattern.finditer(commands):
            if problem := _describe(match["state"], match["word"]):
                message, hint = problem
                faults.add(path, message, hint=hint, text=match[0], code=MISTAKE)


def _describe(variable: str, value: str) -> tuple[str, str] | None:
    """Return the message and its hint if a state variable never has this value."""
    states = RUN_STATES if variable == "run.state" else TASK_STATES
    if value in states:
        return None
    message = f"`{variable}` is never {quote(value)}: the states are {', '.join(states[:-1])} and {states[-1]}"
    meant = _SYNONYMS.get(value.lower(), value.lower())
    return message, f'write "{meant}"' if meant in states else "compare it with one of those states"


def _terms(source: str) -> list[_Term]:
    """Split an expression into terms."""
    variables = {match.start(): match for match in _VARIABLE.finditer(source)}
    terms: list[_Term] = []
    variable_end = 0
    for token in tokenize(source):
        if token.start < variable_end:
            continue
        if variable := variables.get(token.start):
            variable_end = variable.end()
            state = variable[0] if re.fullmatch(_STATE, variable[0]) else _state_of_loop_variable(source, variable)
            terms.append(_Term("S" if state else "x", state, token.start))
        elif _PLAIN_STRING.fullmatch(token.text):
            terms.append(_Term("L", token.text[1:-1], token.start))
        elif token.text == "in":
            terms.append(_Term("@", "", token.start))
        else:
            terms.append(_Term(token.text if token.kind == "punct" else "x", "", token.start))
        if _GROUPED.search("".join(term.symbol for term in terms[-4:])):  # `(S)` becomes `S`.
            terms[-3:] = [terms[-2]]
    return terms


def _state_of_loop_variable(source: str, name: re.Match[str]) -> str:
    """Return one of the states that a loop variable stands for, as `s` does in `[tasks.a.state].all(s, ...)`, or ""."""
    for loop in read(source).loops:
        if loop.variable == name[0] and loop.body_start <= name.start() < loop.body_end:
            states = _TASK_STATE_LIST.fullmatch(source[loop.target_start : loop.target_end].strip())
            return states[1] if states else ""
    return ""


def _comparisons(terms: list[_Term]) -> Iterator[tuple[_Term, _Term]]:
    """Yield each state with each string that it is compared with."""
    for match in _COMPARISON.finditer("".join(term.symbol for term in terms)):
        left = terms[match.start()]
        others = terms[match.start() + 1 : match.end()]
        if left.symbol == "S":
            yield from ((left, other) for other in others if other.symbol == "L")
        else:
            yield from ((other, left) for other in others if other.symbol == "S")
