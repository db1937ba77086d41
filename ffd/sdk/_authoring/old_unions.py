"""Resolve postponed annotations that `typing.get_type_hints` rejects.

These are `int | None` on Python 3.9, whose types have no `|` operator, and `Pickled[T]` with a `T` that is imported
only for type checkers.
"""

from __future__ import annotations

import ast
import inspect
import sys
import types
import typing
from typing import Any

_UNION = "_ffd_union"


class _UnionRewriter(ast.NodeTransformer):
    def visit_Subscript(self, node: ast.Subscript) -> ast.AST:
        is_pickled = ast.unparse(node.value).rpartition(".")[2] == "Pickled"
        return node.value if is_pickled else self.generic_visit(node)

    def visit_BinOp(self, node: ast.BinOp) -> ast.AST:
        self.generic_visit(node)
        members = ast.Tuple([node.left, node.right], ast.Load())
        return ast.Subscript(ast.Name(_UNION, ast.Load()), members, ast.Load()) if type(node.op) is ast.BitOr else node


def hints_with_unions(owner: Any) -> dict[str, Any]:
    """Return the hints of a function or class, reading `A | B` as `Union[A, B]`, and `Pickled[T]` without `T`."""
    hints: dict[str, Any] = {}
    for each in reversed(owner.__mro__) if isinstance(owner, type) else [inspect.unwrap(owner)]:
        variables = getattr(each, "__globals__", None) or getattr(sys.modules.get(each.__module__), "__dict__", {})
        rewritten = {}
        for name, hint in _written_annotations(each).items():
            text = getattr(hint, "__forward_arg__", hint)
            if isinstance(text, str):
                text = ast.unparse(_UnionRewriter().visit(ast.parse(text)))
            rewritten[name] = text
        holder = types.new_class("Annotations")  # Only a class may have a `ClassVar`.
        holder.__annotations__ = rewritten
        hints.update(typing.get_type_hints(holder, variables, {_UNION: typing.Union}))
    return hints


def _written_annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or class. From Python 3.14 on, they are all text."""
    if sys.version_info < (3, 14):
        return getattr(owner, "__annotations__", {})
    from annotationlib import Format, get_annotations

    return get_annotations(owner, format=Format.STRING)
