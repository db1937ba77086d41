"""Print the names without an underscore that the ffd in the directory `sys.argv[1]` defines (see `released_names`)."""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any


def defined_names(path: Path) -> Iterator[str]:
    """Yield the names that a module defines or lists in `__all__`."""
    for node in ast.parse(path.read_text()).body:
        match node:
            case ast.Assign(targets=[ast.Name(id="__all__")]):
                yield from ast.literal_eval(node.value)
            case ast.Assign(targets=[ast.Tuple(elts=targets)]) | ast.Assign(targets=targets):
                yield from (target.id for target in targets if isinstance(target, ast.Name))
            case ast.AnnAssign(target=ast.Name(id=name), value=ast.expr()):
                yield name
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield node.name


def parameters_of(target: Any) -> str:
    """Return a signature such as `(a,b=,*,c)`, without `self`."""
    parameters = [
        each.replace(annotation=each.empty, default=each.empty if each.default is each.empty else 0)
        for each in inspect.signature(target).parameters.values()
        if each.name != "self" and not each.name.startswith("_")
    ]
    return str(inspect.Signature(parameters)).replace("=0", "=").replace(", /", "").replace(" ", "")


def entries_of(name: str, value: Any) -> Iterator[str]:
    """Yield the entry of a name, and those of its members if it is one of ffd's classes."""
    if inspect.ismodule(value):
        return
    is_class = inspect.isclass(value) and value.__module__.startswith("ffd")
    fields = getattr(value, "__struct_fields__", ()) if is_class else ()
    has_signature = fields or inspect.isfunction(value) or inspect.ismethod(value)
    yield name + parameters_of(value) if has_signature else name
    if not is_class:
        return
    for member, content in vars(value).items():
        is_constructor = member == "__init__" and content.__module__.startswith("ffd")
        if is_constructor or not (member.startswith("_") or member in fields):
            yield from entries_of(f"{name}.{member}", getattr(value, member))


def main(source: Path) -> None:
    sys.path.insert(0, str(source))
    for path in sorted(source.glob("ffd/**/*.py")):
        module = ".".join(path.relative_to(source).with_suffix("").parts).removesuffix(".__init__")
        if "._" in module or module == "ffd.sdk.start":  # That script changes `sys.path`.
            continue
        is_generated = module.startswith("ffd.proto.")
        names = [] if is_generated else [name for name in dict.fromkeys(defined_names(path)) if name[0] != "_"]
        loaded = __import__(module, fromlist=names)  # `__all__` may name submodules.
        print(module, *(entry for name in names for entry in entries_of(name, getattr(loaded, name))))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
