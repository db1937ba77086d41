"""Compile the resource fields whose values differ between items or attempts.

    matrix: {gpus: [1, 2, 4]}
    resources: {gpus: "${{ matrix.gpus }}", memory: "${{ 16 * (1 + run.oom_count) }}Gi", cpus: 4}

Here `Task.request_fields` gets the templates for `gpus` and `memory`. `core.spec_rules.item_requests` evaluates them.
"""

from msgspec import UNSET
from msgspec.structs import replace

from ffd.compiler.diagnostics import Path
from ffd.compiler.interpolation import TextReader
from ffd.compiler.raw import RawGang, RawTask
from ffd.core.spec import Text
from ffd.core.spec_rules.item_requests import FIELD_TYPES


def request_field(path: Path) -> str:
    """Return the name of the per-item field at a path in the workflow file, or "" if the path is another field."""
    within = path[1:] if path[0] == "defaults" else path[2:]
    if within[:1] == ("roles",):
        within = ("gang", "replicas") if within[2:] == ("replicas",) else within[2:]
    if within in (("gang",), ("gang", "replicas")):
        return "replicas"
    is_resource = len(within) == 2 and within[0] == "resources" and within[1] in FIELD_TYPES
    return str(within[1]) if is_resource and within[1] != "replicas" else ""


def split_request_fields(name: str, raw: RawTask, path: Path, texts: TextReader) -> tuple[RawTask, dict[str, Text]]:
    """Take the per-item expressions out of a task. Return the rest of the task, and the templates by field.

    In the returned task, such a `gpus` is 1 so that `gpu_type` stays valid, and `replicas` is the gang's minimum.
    """
    fields: dict[str, Text] = {}
    resources, gang = raw.resources, raw.gang
    for field in FIELD_TYPES if resources is not UNSET else ():
        value = getattr(resources, field, None)
        if resources is not UNSET and isinstance(value, str) and "${{" in value:
            fields[field] = texts.text(name, value, (*path, "resources", field))
            resources = replace(resources, **{field: {"gpus": 1, "gpu_type": "any"}.get(field, UNSET)})
    if isinstance(gang, RawGang) and isinstance(gang.replicas, str):
        fields["replicas"] = texts.text(name, gang.replicas, (*path, "gang", "replicas"))
        gang = replace(gang, replicas=1 if gang.min is UNSET else gang.min)
    return (replace(raw, resources=resources, gang=gang) if fields else raw), fields
