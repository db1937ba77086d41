"""Recorded reads survive a restart and stay within their limits, and their check survives files that block."""

import os
import threading

import anyio
import pytest
from msgspec.structs import replace

from ffd.api.submit.unkeyed_files import for_pods
from ffd.core import events as ev
from ffd.core.effects import ReadsCheck
from ffd.core.model import AttemptId
from ffd.core.reports import ChangedReads, ReplicaExited
from ffd.daemon.checks import read_checks, reader
from ffd.daemon.checks.reader import FileReader
from ffd.host.file_changes.stalls import visit
from ffd.host.read_recorder import content_version
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster


def started(fields):
    cluster = Cluster(nodes(2), lambda attempt, rank: Behaviour())
    cluster.send(submit(from_yaml(f"tasks: {{t: {{run: a, cache: true, {fields}}}}}")))
    cluster.run(500)
    return cluster


def test_the_reads_of_a_gang_survive_a_restart_between_its_exits():
    cluster = started("gang: {replicas: 2}")
    cluster.send(ReplicaExited(AttemptId(1, "t", 0, 1), 0, 0, reads={"a": "1:0"}))
    cluster.restart()
    cluster.run()
    assert [event.unkeyed.reads for event in cluster.of(ev.ResultKept)] == [{"a": "1:0"}]


def test_the_reads_of_a_fan_out_are_stored_whole_and_do_not_evict_its_results():
    cluster = started("foreach: range(20)")
    cluster.state.limits = replace(cluster.state.limits, results_bytes=48_000)
    modules = {f"module{number}.py": "1:0" for number in range(100)}
    reads = [modules | {f"shard{item}": "1:0"} for item in range(20)]
    for item in range(20):
        cluster.send(ReplicaExited(AttemptId(1, "t", item, 1), 0, 0, reads=reads[item]))
    assert [event.unkeyed.reads for event in cluster.of(ev.ResultKept)] == reads[:17]
    assert len(cluster.state.result_cache) == 17


@pytest.mark.parametrize(
    ("warning", "cache", "is_hit"),
    [
        ("unrecorded reads", "true", False),
        ("unrecorded paths", "true", False),
        ("written directory", "true", False),
        ("unrecorded reads", "{key: [a]}", True),
        ("other", "true", True),
    ],
)
def test_an_incomplete_record_of_0_12_never_hits(warning, cache, is_hit):
    cluster = Cluster(nodes(2), lambda attempt, rank: Behaviour())
    spec = from_yaml(f"tasks: {{t: {{run: a, cache: {cache}}}}}")
    cluster.send(submit(spec))
    cluster.run(500)
    cluster.send(ReplicaExited(AttemptId(1, "t", 0, 1), 0, 0, artifact_warnings={warning: "text"}))
    cluster.send(submit(spec))
    cluster.run()
    assert (cluster.of(ev.ItemEnded)[-1].result is not None) == is_hit


@pytest.mark.parametrize(
    ("fields", "is_cached"),
    [
        ("cache: true", True),
        ("cache: true, volumes: [{claim: a, mount: /a}]", False),
        ("cache: {version: v1}, volumes: [{claim: a, mount: /a}]", False),
        ("cache: {key: [v1]}, volumes: [{claim: a, mount: /a}]", True),
        ("cache: true, template: a", False),
        ("cache: {key: [v1]}, template: a", True),
        ("cache: true, volumes: [{scratch: true, mount: /a}]", True),
    ],
)
def test_a_pod_with_a_volume_is_cached_only_with_a_key(fields, is_cached):
    spec, warnings = for_pods(from_yaml(f"tasks: {{t: {{run: a, {fields}}}}}"))
    assert (spec.tasks[0].cache is not None) == is_cached
    assert ["does not cache t" in warning for warning in warnings] == ([] if is_cached else [True])


def test_a_hung_file_is_tried_once_for_all_items_and_a_pipe_is_not_opened(tmp_path, monkeypatch):
    os.mkfifo(tmp_path / "pipe")
    release, compare, hung = threading.Event(), read_checks.compare, []

    def hanging(source, path, version):
        if path.endswith("mount/data"):
            hung.append(visit(f"{tmp_path}/{path}"))
            release.wait()
        return compare(source, path, version)

    async def check_twice():
        checker = read_checks.ReadChecker(FileReader(), read_blob=None)
        items = {item: {"pipe": "0:00000000", "mount/data": "1:0"} for item in range(2_000)}
        for _ in range(2):
            found = await checker.changes(ReadsCheck(items, "default", "", str(tmp_path)))
            assert found == dict.fromkeys(items, ChangedReads(("pipe",), ("mount/data",)))

    monkeypatch.setattr(read_checks, "compare", hanging)
    monkeypatch.setattr(reader, "TIMEOUT_S", 1)
    try:
        anyio.run(check_twice)
    finally:
        release.set()
    assert len(hung) == 1


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("a", "b"),
        ("a/flows", "b/flows"),
        ("a", "b/flows"),
        ("a/flows", "b"),
        ("a/flows", "a/.trees/c/flows"),
        ("a/.trees/c", "a"),
        ("a/.trees/c", "a/.trees/d"),
        ("a", "a/flows"),
    ],
)
def test_only_the_checkouts_of_the_two_runs_are_compared(tmp_path, first, second):
    copies = {root: tmp_path / root / "src/m.py" for root in ("a", "b", "a/.trees/c", "a/.trees/d")}
    shared = tmp_path / "data"
    for path in (*copies.values(), shared):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("1")
    theirs, ours = (copies[directory.removesuffix("/flows")] for directory in (first, second))
    reads = dict.fromkeys((str(theirs), str(shared)), content_version([b"1"]))
    check = ReadsCheck({0: reads}, "default", "code", str(tmp_path / second), {0: str(tmp_path / first)})
    for path in (*copies.values(), shared):
        path.write_text("2")
        found = anyio.run(read_checks.ReadChecker(FileReader(), read_blob=None).changes, check)
        assert found == ({0: ChangedReads((str(path),))} if path in (theirs, ours, shared) else {})
        path.write_text("1")
