"""Check the URIs that ffd copies data from and to, and the directory from which it reads a task's metrics.

The compiler checks a literal value. The core checks the value of an expression when the task starts.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ffd.core.packed_env import artifact_destinations, input_uris
from ffd.core.spec import RUN_SCHEME, S3_SCHEME, SCHEME, STORED_SCHEME, Template, Text
from ffd.core.spec_rules.scalars import is_file_path
from ffd.core.text import quote

MAX_METRICS_CHARS: Final = 2_000
# The URI of an uploaded file ends in its percent-encoded name, as in ffd://default/9f86...#train.csv.
STORED_URI: Final = re.compile(r"ffd://(\S+)/([0-9a-f]{64})(?:#([A-Za-z0-9_.~%-]{1,1024}))?")
BUCKET_SCHEMES: Final = (S3_SCHEME, "gs://", "az://")
_BUCKET_URI: Final = re.compile(r"(?:s3|gs|az)://[A-Za-z0-9][\w.-]{1,254}(/[^\x00-\x1f]{0,1024})?", re.ASCII)
_RUN_REFERENCE: Final = re.compile(r"run:([\w.@-]+)/(?:(\w+)(?:\[(\d{1,9})\])?/)?(\w+)", re.ASCII)
FETCHED_WHOLE: Final = "a stored directory is fetched whole"
SUBPATH_HINT: Final = "remove the path after the URI and open the file inside the input, or store the file by itself"


def directory_error(directory: str) -> str:
    """Return why `directory` cannot be the value of `tensorboard`, or "" if it can."""
    if not directory.strip() or len(directory) > MAX_METRICS_CHARS or "\0" in directory or SCHEME.match(directory):
        return f"expected the path of a directory, such as runs, got {quote(directory)}"
    return ""


class RunReference(NamedTuple):
    """The parts of `run:lm@prod/train[2]/model`. `item` is None without one, and `task` is "" for a run's result."""

    run: str
    task: str
    item: int | None
    name: str


def parse_run_reference(text: str) -> RunReference | None:
    match = _RUN_REFERENCE.fullmatch(text)
    if match is None:
        return None
    return RunReference(match[1], match[2] or "", int(match[3]) if match[3] else None, match[4])


def uri_error(uri: str, *, is_destination: bool = False, project: str = "") -> str:
    """Return why `uri` cannot be an input of a task in `project`, or the `to` of an artifact. Return "" if it can."""
    if uri.startswith(BUCKET_SCHEMES) or is_destination:
        match = _BUCKET_URI.fullmatch(uri)
        key = (match[1] or "")[1:].removesuffix("/") if match else ""
        is_valid = match and (is_file_path(key) or not (key or is_destination))
        examples = "s3://bucket/key, gs://bucket/key or az://container/key"
        return "" if is_valid else f"expected a URI such as {examples}, got {quote(uri)}"
    if parse_run_reference(uri) is not None:
        return f"{quote(uri)} must be known at submission, so it cannot depend on a task's output"
    if uri.startswith(RUN_SCHEME):
        return f"expected run:RUN/TASK/ARTIFACT, such as run:lm@prod/train/model, got {quote(uri)}; {FETCHED_WHOLE}"
    match = STORED_URI.fullmatch(uri)
    if match is None and (directory := STORED_URI.match(uri)) and uri.startswith("/", directory.end()):
        return f"{FETCHED_WHOLE}, so its URI cannot be followed by {quote(uri[directory.end() :])}; {SUBPATH_HINT}"
    if match is None and uri.startswith(STORED_SCHEME):
        return f"expected ffd://PROJECT/DIGEST, as `ffd artifact ls` shows it, got {quote(uri)}"
    if match is None:
        hint = "an artifact has one if it sets `store: true`"
        return f"expected a run:, ffd://, s3://, gs:// or az:// URI, got {quote(uri)}; {hint}"
    if project and match[1] != project:
        return f"the artifact belongs to the project {match[1]}, so a task of the project {project} cannot read it"
    return ""


def names_bucket(text: str) -> bool:
    return any(scheme in text for scheme in BUCKET_SCHEMES)


def uses_s3(env: Mapping[str, Text]) -> bool:
    """Return whether `env` has an input from a bucket or an artifact with `to`. Expressions may hide an input."""
    starts = (text.parts[0] if isinstance(text, Template) else text for text in input_uris(env).values())
    return any(map(names_bucket, starts)) or any(to != "" for to in artifact_destinations(env).values())
