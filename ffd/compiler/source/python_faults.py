"""Restate validation errors for a workflow that is written in Python, whose author never sees the generated JSON.

Each task of that JSON is on the line of its Python statement (see `ffd.sdk._authoring.builder`). The line of an error
is therefore right, but its column means nothing, and a hint that shows YAML or an expression would mislead.
"""

import re

from msgspec.structs import replace

from ffd.compiler import Compiled, Fault

_FILENAME = re.compile(r"(.+\.py):\w+")

# A pattern that matches a whole hint -> the hint for Python. The first match applies.
HINTS = {
    r"ints and floats cannot be mixed.*": "ints and floats cannot be mixed: write 2.0 instead of 2, or x / 1 for x",
    r"write the whole list as one expression.*": "pass the list to .map(...)",
    r"write the whole map as one expression.*": "use constant strings as the keys",
    r"`\$\{\{ \}\}` is not evaluated in this field": "this field cannot depend on a parameter or an output",
    r"add retry: .*": 'add retry={"max": 3, "causes": ["oom"]}',
    r"write needs: \{(.+): done\}(.*)": r'write needs={"\1": "done"}\2',
    r"(use `needs`; .*) needs: .*": r'\1 needs={"a": "not-failed"}',
    r"write python: .*": 'write python={"requirements": "requirements.txt"}',
    r"write with: .*": 'pass them as with_={"NAME": ...}',
    r"write cache: .*": 'list the scripts and their imports in cache={"files": [...]}',
    r"write \{path: (.*)\}": r'write {"path": "\1"}',
    r"read only the items that succeeded.*": "read only the items that succeeded: step.succeeded.NAME",
    r"read the output only on success.*": "read the output in a task that runs only on success",
    r"declare the value as `int`.*": "annotate the value as int",
    r"this field applies to the whole workflow.*": "this field applies to the whole workflow: pass it to @ffd.workflow",
}
_BOOLEAN_FIELD = re.compile(r"`(\w+): (true|false)`")


def for_python(compiled: Compiled, filename: str) -> Compiled:
    """Restate the errors and warnings if `filename` has the form `FILE.py:FUNCTION`."""
    match = _FILENAME.fullmatch(filename)
    if match is None:
        return compiled
    faults, warnings = (
        tuple(_restated(fault, match[1]) for fault in each) for each in (compiled.faults, compiled.warnings)
    )
    return replace(compiled, faults=faults, warnings=warnings)


def _restated(fault: Fault, path: str) -> Fault:
    if fault.file:  # it is in a sub-workflow file
        return fault
    hint = _BOOLEAN_FIELD.sub(lambda field: f"`{field[1]}={field[2].title()}`", fault.hint)
    for pattern, template in HINTS.items():
        if match := re.fullmatch(pattern, fault.hint):
            hint = match.expand(template)
            break
    return replace(fault, file=path, column=0, hint=hint)
