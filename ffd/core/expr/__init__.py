"""Compile, type-check and evaluate Common Expression Language (CEL) expressions and `${{ }}` templates.

`compile_expr` returns a `Program`, and `evaluate` computes its JSON value at a bounded cost. Both raise `ExprError`.
Expressions can read `params`, `tasks`, `item`, `matrix` and `run`, but not the environment, the clock or files.

Start with `program`, which compiles an expression, and then read `evaluate`. `text` handles the templates.

ffd implements these functions itself:

- `range(n)` returns [0, 1, ..., n - 1], for n from 0 to `limits.range_items`. `range(a, n)` starts at a.
- `sum(list)` returns an int for ints and a float otherwise. `sum([])` is 0. A 64-bit overflow is an error.
- `min(list)` and `max(list)` accept numbers or strings. An empty list is an error.
- `argmin(list)` and `argmax(list)` return the index of the first minimum or maximum.
- `text.replace(old, new)` replaces every occurrence of `old` in a string.
- `avg(list)` always returns a float. An empty list is an error.
- `size(x)` returns the length of a list, map or string as in CEL, but also accepts variables of any size.

Each function is computed before the surrounding expression, so it cannot use a loop variable.
Its errors are raised only if the expression needs its result. `map` and `filter` accept only lists, because maps have
no defined order.

Only this package may import the CEL library.
"""

from ffd.core.expr.cost import Meter
from ffd.core.expr.evaluate import evaluate
from ffd.core.expr.lexer import read, references, renamed
from ffd.core.expr.limits import LIMITS, Expect, ExprError, ExprLimits, NoValue, Problem
from ffd.core.expr.program import Program, compile_expr
from ffd.core.expr.scope import Scope, declared_type, nearest, value_type
from ffd.core.expr.text import parse_text, render_content, render_string, render_text

__all__ = [
    "LIMITS",
    "Expect",
    "ExprError",
    "ExprLimits",
    "Meter",
    "NoValue",
    "Problem",
    "Program",
    "Scope",
    "compile_expr",
    "declared_type",
    "evaluate",
    "nearest",
    "parse_text",
    "read",
    "references",
    "renamed",
    "render_content",
    "render_string",
    "render_text",
    "value_type",
]
