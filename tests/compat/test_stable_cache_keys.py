"""Cache keys must not change between releases: a change silently invalidates every cached result."""

from ffd.core import events
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

WORKFLOW = """
name: keys
params: {rate: 0.5}
tasks:
  script: {cache: true, run: "train ${{ params.rate }}", env: {A: b}, files: {f: x}, outputs: {x: int}}
  sweep: {cache: true, command: [a, "${{ item }}", "${{ tasks.script.outputs.x }}"], foreach: [1], outputs: {x: int}}
  function: {cache: true, call: "m:f", with: {a: 1}, gang: 2, needs: [sweep], outputs: {x: int}}
  explicit: {cache: {key: [v1]}, run: a, needs: [function], outputs: {x: int}}
"""


def cache_keys():
    cluster = Cluster(nodes(2), lambda attempt, rank: Behaviour(outputs={"x": 1}))
    cluster.send(submit(from_yaml(WORKFLOW)))
    cluster.run()
    return [event.key for _, event in cluster.event_log if isinstance(event, events.ResultKept)]


def test_cache_keys_match_release_d9722ce():
    assert cache_keys() == [
        "e2ec7b7d7f7079c50b540cb0e50aa4a7",
        "3db5687ca00876b1e40f5888cf71bcfc",
        "167f65159f5bc34456838c8f079ce7fb",
        "ed0d60d2b34f58360a141c9661513b8a",
    ]
