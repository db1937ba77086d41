"""Read the docstrings of the fields in `raw.py`, for the JSON Schema and for `docs/reference/document.md`."""

import ast
import inspect
from functools import cache
from itertools import zip_longest
from typing import NamedTuple

from ffd.compiler import raw

_SOURCE = inspect.getsource(raw)  # at import, so that it is the text that was imported


class FieldDoc(NamedTuple):
    description: str
    default: str


def section_name(struct: str) -> str:
    """Return the name under which users know a struct, e.g. `task` for `RawTask`."""
    return struct.removeprefix("Raw").lower()


@cache
def field_docs(source: str = _SOURCE) -> dict[str, dict[str, FieldDoc]]:
    """Return the description and default of each field, by section and field name as they appear in a workflow file."""
    module = ast.parse(source)  # Python does not keep the docstring of a field.
    structs = [node for node in module.body if isinstance(node, ast.ClassDef) and node.name != raw.Raw.__name__]
    return {section_name(struct.name): _docs_of(struct) for struct in structs}


def _docs_of(struct: ast.ClassDef) -> dict[str, FieldDoc]:
    docs = {}
    for statement, following in zip_longest(struct.body, struct.body[1:]):
        match statement, following:
            case ast.AnnAssign(target=ast.Name(id=field)), ast.Expr(value=ast.Constant(value=str(text))):
                description, _, default = " ".join(text.split()).partition(" Default: ")
                docs[field.removesuffix("_")] = FieldDoc(description, default.removesuffix("."))
            case ast.AnnAssign(target=ast.Name(id=field)), _:
                raise TypeError(f"{struct.name}.{field} needs a docstring that describes it to users")
    return docs
