"""Time and memory limits for expressions, and the error types of this package.

The limits reference is generated from the comments on the fields of `ExprLimits`.
"""

from typing import Literal

import msgspec

from ffd.errors import Refusal

Expect = Literal["any", "bool", "list"]


class ExprLimits(msgspec.Struct, frozen=True):
    """Limits on the size and cost of expressions.

    The CEL library also enforces 32 levels of nesting and 10,000 loop iterations per evaluation.
    """

    # Length of one expression. Its operators, calls and brackets can nest about 32 levels deep, and arithmetic such as
    # `a + b + ...` can have 32 terms.
    source_bytes: int = 4_096
    loop_nesting: int = 2  # Nesting depth of loops such as `map` and `filter`.
    references: int = 64  # Distinct variables, such as `params.x`, in one expression.
    # Size of an expression's inputs, counting each use: their text, and 8 bytes for each key and value. A variable is
    # exempt if it is the whole expression, or the whole argument of `size`, `sum`, `min`, `max`, `avg`, `argmin` or
    # `argmax`. So is a list if the whole expression has the form `rows[item]` or `rows[0].a.b`, with a variable or a
    # number as the index, and gives a string, number or boolean. The result of `range` or `replace` is an input too,
    # and `replace` never returns more than this many characters.
    input_bytes: int = 1 << 20
    input_depth: int = 64  # Nesting depth of lists and maps in an input that counts for `input_bytes`.
    # Length of any list or map in the inputs that count for `input_bytes`, if the expression has `map` or `filter`. If
    # a loop runs over a literal or a sum, as in `(a + b).map(...)`, the lengths of the inputs are added up.
    list_loop_items: int = 1_000
    # An evaluation fails when its loops reach this many iterations. The argument of a function such as `sum` is an
    # evaluation of its own.
    loop_steps: int = 10_000
    loop_work_bytes: int = 32 << 20  # Estimated worst-case memory that the loops of one evaluation allocate.
    # Total input and loop cost of the `when` and `foreach` expressions that the daemon evaluates in one go, for example
    # when a task has ended.
    burst_bytes: int = 128 << 20
    range_items: int = 100_000  # Length of the list that `range` returns.
    # Scalars, lists and maps in a computed result. Nulls do not count, and a variable alone is exempt. The result can
    # be 64 levels deep, counting the innermost value.
    result_nodes: int = 200_000
    # Size of an argument, a variable, or a path with an expression, and of a string in `with` that has more than a
    # single expression.
    text_bytes: int = 128 * 1024 - 1_024
    # Total size of the rendered `files` of one attempt, or of each of its gang roles. It is checked only if the task
    # has `with`, or an expression to evaluate at launch.
    files_bytes: int = 16 << 20
    # Total length of the rendered arguments, variables, paths and `with` values that have an expression, for one
    # attempt or for each of its gang roles.
    rendered_chars: int = 64 << 20


LIMITS = ExprLimits()


class Problem(msgspec.Struct, frozen=True):
    """One error in an expression. `offset` is its character position in the expression, or -1 if unknown."""

    message: str
    offset: int = -1
    hint: str = ""


class NoValue(KeyError):
    """Raised when a variable in an expression has no value. The message gives the reason."""


class ExprError(Refusal):
    """Raised when an expression fails to compile or evaluate. `problems` lists all errors that were found."""

    code = "expression"

    def __init__(self, message: str, *, hint: str = "", field: str = "", problems: tuple[Problem, ...] = ()) -> None:
        if field and field not in message:
            message += f" (limit {field})"
        super().__init__(message, hint=hint, field=field, code="limit" if field else "")
        self.problems = problems or (Problem(message, hint=hint),)

    @classmethod
    def of(cls, problems: list[Problem]) -> ExprError:
        first = problems[0]
        return cls(first.message, hint=first.hint, problems=tuple(problems))
