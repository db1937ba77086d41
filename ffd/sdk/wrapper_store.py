"""Store a task's artifacts after its program has succeeded.

Rank 0 stores each artifact once. If the replicas of a gang do not share the artifact's path, the others first pass
their copies to rank 0 through the blob store, and rank 0 adds the files that it does not have itself:

    rank 0 wrote    ckpt/shard-0  ckpt/config
    rank 1 wrote    ckpt/shard-1  ckpt/config
    stored          ckpt/shard-0  ckpt/shard-1  ckpt/config (rank 0's; the log says so if the two differ)
"""

from __future__ import annotations

import filecmp
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple

from ffd._checkpoint_dir import is_inside as is_inside
from ffd.sdk import wrapper_s3
from ffd.sdk._returned_files import collect_returned, send_returned
from ffd.sdk.blobs import _upload, download, upload, uri_of
from ffd.sdk.lines import notice
from ffd.sdk.wrapper_setup import Setup, StagingError, failing_as, merge, signatures

ARTIFACT = "FFD_ARTIFACT_"


class Artifact(NamedTuple):
    """An artifact to store.

    Attributes:
        destination: Its `to`, or "" for the blob store.
        before: The signatures of the files at its path before the program started.
    """

    name: str
    path: str
    destination: str
    before: dict[str, tuple[int, ...]]


def locate_artifacts(setup: Setup) -> list[Artifact]:
    """Expand the path of each stored artifact, and pass it to the program as FFD_ARTIFACT_<name>."""
    artifacts = []
    for name, (parts, destination) in setup.plan["stored"].items():
        for variable in parts[1::2]:
            if not setup.env.get(variable):
                message = f"${variable} is not set in the task's environment; use a different `path`"
                raise StagingError(f"artifact {name}: {message}")
        path = "".join(setup.env[part] if index % 2 else part for index, part in enumerate(parts))
        path = setup.env[f"{ARTIFACT}{name}"] = os.path.abspath(path)
        with failing_as(f"artifact {name}: cannot read {path}"):
            # Other replicas may be writing already, and the lock of a Python environment is written during set-up.
            is_untouched = setup.plan["ranks"] == 1 and "request" not in (setup.plan["python"] or ())
            before = signatures(path) if is_untouched and not _has_checkpoint(setup, path) else {}
        artifacts.append(Artifact(name, path, destination, before))
    return artifacts


def _has_checkpoint(setup: Setup, path: str) -> bool:
    """Return whether `path` overlaps the checkpoint directory, where an earlier attempt may have done the work."""
    link = setup.checkpoint
    return link is not None and (is_inside(link.resolve(path), link.path) or is_inside(link.path, link.resolve(path)))


def store_artifacts(setup: Setup, artifacts: list[Artifact]) -> list[str]:
    """Store the artifacts, and return the lines that register them (see `ffd.plugins.runtime.artifacts`)."""
    rank, is_gang = int(setup.env["FFD_RANK"]), setup.plan["ranks"] > 1
    if rank:
        if is_gang:
            setup.daemon.wait_for_gang("finished", _upload_parts(setup, artifacts))
        return []
    parts = setup.daemon.wait_for_gang("finished") if is_gang else []
    lines = []
    for artifact in artifacts:
        name, path = artifact.name, artifact.path
        with _staying_active(setup, f"storing artifact {name}"), failing_as(f"cannot store artifact {name}"):
            collect_returned(setup, name, path, parts)
            _add_parts(setup, artifact, [each.get(name, "") for each in parts])
            if not os.path.exists(path):
                raise StagingError(
                    f"artifact {name}: no regular file or directory exists at {path}; "
                    f"make the task write to ${ARTIFACT}{name}, or correct the artifact's `path`"
                )
            if artifact.before and artifact.before == signatures(path):
                lines.append(f"{ARTIFACT}{name}=+old - -")
            lines.append(f"{ARTIFACT}{name}={_copy(setup, artifact)}")
    return lines


def _copy(setup: Setup, artifact: Artifact) -> str:
    """Copy an artifact to its destination, and return its size, checksum and URI."""
    link = setup.checkpoint if setup.checkpoint and setup.checkpoint.is_intact() else None
    if not artifact.destination:
        stored = _upload(setup.daemon.blobs, artifact.path, None, link)
        return f"{stored.size} {stored.sha256} {uri_of(setup.daemon.blobs.project, stored.digest)}"
    request = {"uri": artifact.destination, "path": artifact.path, "checkpoint": link.directory if link else ""}
    copied = wrapper_s3._copy(setup.s3_python, setup.env, request, is_upload=True)
    bucket = artifact.destination.removeprefix(wrapper_s3.S3).partition("/")[0]
    return f"{copied['size']} {copied['sha256']} {wrapper_s3.S3}{bucket}/{copied['key']}"


def _upload_parts(setup: Setup, artifacts: list[Artifact]) -> dict[str, str]:
    parts = {}
    for name, path, *_ in artifacts:
        with _staying_active(setup, f"storing artifact {name}"), failing_as(f"cannot store artifact {name}"):
            parts.update(send_returned(setup, name, path, partial(_is_shared, setup)))
    artifacts = [artifact for artifact in artifacts if not _is_shared(setup, os.path.realpath(artifact.path))]
    if artifacts and setup.checkpoint and setup.checkpoint.is_intact():
        os.unlink(setup.checkpoint.path)  # Rank 0 stores the checkpoint directory, which all replicas share.
    for name, path, _, _ in artifacts:
        if os.path.exists(path):
            with _staying_active(setup, f"storing artifact {name}"), failing_as(f"cannot store artifact {name}"):
                parts[name] = upload(setup.daemon.blobs, path).digest
    return parts


def _is_shared(setup: Setup, path: str) -> bool:
    shared = setup.plan["shared"]
    if shared is None:
        return not (setup.directory and is_inside(path, setup.directory))
    return any(is_inside(path, directory) for directory in shared)


def _add_parts(setup: Setup, artifact: Artifact, digests: list[str]) -> None:
    """Merge the other replicas' copies of an artifact into rank 0's. `digests` starts with that of rank 1."""
    for digest in filter(None, dict.fromkeys(digests)):
        rank = digests.index(digest) + 1
        part = setup.temporary_path(f"{artifact.name}.{rank}")
        download(setup.daemon.blobs, digest, part)
        for theirs, ours in merge(part, os.path.realpath(artifact.path)):
            if ours in setup.copies and signatures(ours) == {ours: setup.copies[ours]} and os.path.isfile(theirs):
                if not filecmp.cmp(theirs, ours, shallow=False):  # only the other replica has changed this file
                    os.replace(theirs, ours)
            elif not (os.path.isfile(theirs) and os.path.isfile(ours) and filecmp.cmp(theirs, ours, shallow=False)):
                notice(f"artifact {artifact.name}: rank {rank} has a different {ours}; the lowest rank's is stored")


@contextmanager
def _staying_active(setup: Setup, phase: str) -> Iterator[None]:
    """Keep `timeout.idle` from expiring during a long transfer."""
    done = threading.Event()

    def report() -> None:
        setup.daemon.phase(phase)
        while not done.wait(setup.plan["idle_s"] / 3):
            setup.daemon.phase(phase)

    if setup.plan["idle_s"]:
        threading.Thread(target=report, daemon=True).start()
    try:
        yield
    finally:
        done.set()
