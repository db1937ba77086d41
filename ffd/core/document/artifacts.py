"""`artifacts`: files that a task makes, which are registered when it has succeeded.

    artifacts: {model: {path: out/model.bin}}

is an output `model`, whose value is {uri, size, sha256}, and a variable FFD_ARTIFACT_model, which tells the program
where to write. The runtime registers what is there at the end (`plugins/runtime/artifacts.py`). So an artifact is
stored, shown and handed on like any output. Called by `tasks.py`.
"""

from __future__ import annotations

from msgspec import UNSET

from ffd.core.document.diagnostics import Path, quote
from ffd.core.document.interpolation import TextReader
from ffd.core.document.raw import RawArtifact
from ffd.core.spec import ARTIFACT, SCHEME, Template, Text

PATH_CHARS = 1_000  # what is registered of all artifacts of a pod has to fit in 4 KiB


def read_artifacts(name: str, raws: dict[str, RawArtifact], path: Path, texts: TextReader) -> dict[str, Text]:
    """Variable -> where the artifact is, or will be."""
    found = {}
    for artifact, raw in raws.items():
        where = (*path, artifact)
        given = [field for field, value in (("path", raw.path), ("uri", raw.uri)) if value is not UNSET]
        if len(given) != 1:
            hint = "`path` names a file or directory that the task makes, `uri` what lies elsewhere, as s3://..."
            said = "both" if given else "neither"
            texts.faults.add(where, f"expected one of `path` and `uri`, got {said}", hint=hint)
            continue
        field = given[0]
        value = raw.path if raw.path is not UNSET else raw.uri
        assert value is not UNSET
        text = texts.text(name, value, (*where, field))
        found[f"{ARTIFACT}{artifact}"] = text
        fault, hint = _fault(field, value, text)
        if fault:
            texts.faults.add((*where, field), fault, hint=hint)
    return found


def warn_of_one_place(places: dict[str, Text], workdir: Text, path: Path, texts: TextReader) -> None:
    """Of a fan-out whose items all write to the same file: each would register what the last one wrote."""
    for variable, place in places.items():
        is_fixed = isinstance(place, str) and "$" not in place.replace("$FFD_RUN_DIR", "") and not SCHEME.match(place)
        if is_fixed and isinstance(workdir, str):
            name = variable.removeprefix(ARTIFACT)
            message = f"all items of this task write to {quote(place)}"
            hint = "name the item in it, as in model-${{ item }}.bin"
            texts.faults.add((*path, name, "path"), message, hint=hint, warning=True)


def _fault(field: str, value: str, text: Text) -> tuple[str, str]:
    """What is wrong with it, as far as it is known, and what to do."""
    first = text.parts[0] if isinstance(text, Template) else text
    if not value.strip() or "\n" in value or len(value) > PATH_CHARS:
        return f"expected one line of at most {PATH_CHARS} characters, got {quote(value)}", ""
    if field == "uri" and first and not SCHEME.match(first):
        hint = "write `path` for a file that the task makes"
        return f"expected an address with its scheme, such as s3://bucket/model, got {quote(value)}", hint
    if field == "path" and SCHEME.match(first):
        return f"expected a path of the task, got {quote(value)}", "write `uri` for what lies elsewhere"
    if field == "path" and first.startswith("~"):
        return f"`~` is not replaced here, got {quote(value)}", f"write $HOME{value.removeprefix('~')}"
    return "", ""
