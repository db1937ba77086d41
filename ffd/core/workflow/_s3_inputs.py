"""Find the artifacts with `to` that a task's `inputs` refer to, so that the task wrapper can verify what it downloads.

Only the artifacts of tasks that the reader's expressions name count. A literal URI means whatever the bucket has.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping

from ffd.core.spec import S3_SCHEME, STORE
from ffd.core.workflow.live import LiveTask, LiveWorkflow


def copied_artifacts(live: LiveWorkflow, producers: Iterable[str]) -> Iterator[tuple[str, str, str]]:
    """Yield the task, URI and checksum of each artifact that one of the tasks has copied to S3."""
    for producer in producers:
        spec = live.dag.tasks[producer]
        for name in (output for output in spec.outputs if spec.env.get(f"{STORE}{output}")):
            for value in ((item.outputs or {}).get(name) for item in live.tasks[producer].items):
                if isinstance(value, dict) and isinstance(value.get("sha256"), str):
                    yield producer, str(value.get("uri")), value["sha256"]


def expected_checksums(
    live: LiveWorkflow, task: LiveTask, inputs: Mapping[str, str | list[str]], producers: Callable[[], list[str]]
) -> dict[str, str]:
    """Return the checksum, by URI, of each artifact that is an S3 input of the task or contains one.

    `producers` returns the tasks that the task's expressions name, starting with the one that ended last.
    """
    uris = [uri for value in inputs.values() for uri in ([value] if isinstance(value, str) else value)]
    uris = [uri for uri in uris if uri.startswith(S3_SCHEME)]
    if not uris:
        return {}
    key = f"{task.vertex.spec.name} {S3_SCHEME}"
    known: tuple[LiveTask, int, dict[str, str]] | None = live.upstream_artifacts.get(key)
    if known is None or known[0] is not task or known[1] != live.row.round:
        copied = copied_artifacts(live, reversed(producers()))
        known = (task, live.row.round, {uri: sha256 for _, uri, sha256 in copied})
        live.upstream_artifacts[key] = known
    checksums, expected = known[2], {}
    for uri in uris:
        prefixes = [uri[: index + 1] for index, character in enumerate(uri) if character == "/"]
        if found := next((each for each in (uri, f"{uri}/", *reversed(prefixes)) if each in checksums), ""):
            expected[found] = checksums[found]
    return expected
