"""Compile the `python` field, and run the added resolver tasks on the simulated cluster."""

from typing import Any

import msgspec
import pytest

from ffd.compiler import compile_document, render_graph
from ffd.core.commands import Cancel, Retry
from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.core.spec import Spec
from ffd.display.document import readable
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

DEFAULTS = "defaults: {python: {requirements: [numpy]}}\n"


class World:
    """A cluster on which resolvers produce the lock `self.lock`, and other tasks follow `behaviors`."""

    def __init__(self, **behaviors: Behaviour) -> None:
        self.lock, self.behaviors, self._seen = "a" * 64, behaviors, 0
        self.cluster = Cluster(nodes(2), self._behave)

    def _behave(self, attempt: AttemptId, rank: int) -> Behaviour:
        lock = {"uri": f"ffd://default/{self.lock}", "size": 1, "sha256": self.lock}
        default = Behaviour(outputs={"lock": lock}) if attempt.task.startswith("python_env") else Behaviour()
        return self.behaviors.get(attempt.task, default)

    def run(self, command: Any) -> dict[str, Launch]:
        """Send a command, or submit a workflow file. Return the launches that follow, by task."""
        self.cluster.send(submit(from_yaml(command), project="default") if isinstance(command, str) else command)
        self.cluster.run()
        launches = [effect for effect in self.cluster.effects if isinstance(effect, Launch)]
        new, self._seen = launches[self._seen :], len(launches)
        return {launch.attempt.task: launch for launch in new}


def users(spec: Spec) -> dict[str, list[str]]:
    """Return the tasks that depend on each resolver."""
    tasks = spec.tasks + spec.finally_tasks
    names = [task.name for task in tasks if task.resolves_python]
    return {name: [task.name for task in tasks if name in (need.task for need in task.needs)] for name in names}


def test_there_is_one_resolver_per_distinct_environment_across_subworkflows() -> None:
    spec = from_yaml("""
params: {version: "3.12"}
defaults: {python: {requirements: [numpy]}}
tasks:
  python_env_2: {run: a, python: false}
  gang: {run: a, gang: 2, resources: {gpus: 8}, env: {LR: 1}}
  sweep: {use: {tasks: {fit: {call: "m:f", python: {requirements: [numpy]}}}}, foreach: [1, 2]}
  image: {run: a, image: other}
  newer: {run: a, python: {version: "${{ params.version }}"}}
  locked: {run: a, python: {project: ./}}
  index: {run: a, env: {UV_INDEX: x}}
finally:
  report: {run: a}
""")
    assert users(spec) == {
        "python_env": ["gang", "sweep_0__fit", "sweep_1__fit"],
        "python_env_3": ["image"],
        "python_env_4": ["newer"],
        "python_env_5": ["locked"],
        "python_env_6": ["index"],
        "python_env_finally": ["report"],
    }
    assert "python_env  [Python environment]" in render_graph(spec)
    shown = {task["name"]: task for task in readable(msgspec.to_builtins(spec))["tasks"]}
    assert shown["python_env_4"]["python"] == {"requirements": ["numpy"], "version": "3.12"}
    assert shown["python_env_5"]["python"] == {"project": "."}
    assert shown["gang"]["python"] == {"lock": "${{ tasks.python_env.artifacts.lock.uri }}"}
    assert "FFD_PYTHON" not in str(shown)


def test_a_resolver_has_no_gpus_and_only_the_secrets_that_all_its_tasks_have() -> None:
    resolver = from_yaml("""
defaults: {python: {requirements: [a]}, secrets: {INDEX: index}, env: {https_proxy: p, LR: 1}}
tasks:
  a: {run: a, secrets: {WANDB: wandb}, resources: {gpus: 8, labels: {pool: h100}, tolerate: [spot]}}
  b: {run: b, foreach: [1], env: {PATH: "${{ item }}"}}
""").tasks[0]
    assert resolver.secrets == {"INDEX": "index/INDEX"}
    assert {name for name in resolver.env if not name.startswith("FFD_")} == {"https_proxy"}
    assert msgspec.to_builtins(resolver.resources) == {"tolerate": ("spot",)}


@pytest.mark.parametrize(
    ("python", "message"),
    [
        (True, "expected a map, or false"),
        ({"requirements": "a.txt", "project": "."}, "either `requirements` or `project`"),
        ({"requirements": "../a.txt"}, "expected a path inside"),
        ({"requirements": "numpy>=2"}, "expected a file or a list"),
        ({"requirements": ["a\nb"]}, "expected one line"),
        ({"requirements": ["a"] * 201}, "at most 200 requirements"),
        ({"requirements": ["a"], "extras": ["x"]}, "`extras` needs `project`"),
        ({"project": "/abs"}, "expected a path inside"),
        ({"project": ".", "extras": ["--all"]}, "the name of an extra"),
        ({"version": 3.1}, "expected a string"),
        ({"version": "3.8"}, "from 3.9 on"),
        ({"version": "${{ item }}"}, "evaluated at submit time"),
    ],
)
def test_a_mistake_is_reported(python: object, message: str) -> None:
    (fault,) = compile_document({"tasks": {"a": {"run": "a", "python": python}}}).faults
    assert message in fault.message


def test_a_failed_resolver_starts_no_task() -> None:
    world = World(python_env=Behaviour(exit_code=1))
    assert list(world.run(DEFAULTS + "tasks: {a: {run: a, gang: 2}}")) == ["python_env"]


def test_workflows_share_a_lock_and_only_its_content_enters_cache_keys() -> None:
    world, cached = World(), DEFAULTS + "tasks: {a: {run: a, cache: true}}\nfinally: {z: {run: z}}\n"
    first = world.run(cached)
    assert list(first) == ["python_env", "a", "z"]
    assert first["a"].staging.python == {"lock": f"ffd://default/{world.lock}", "sha256": world.lock}
    assert first["a"].env == {} and first["z"].staging.python == first["a"].staging.python
    assert list(world.run(DEFAULTS + "name: other\ntasks: {b: {run: b}}")) == ["b"]
    assert list(world.run(cached.replace("[numpy]", "[NumPy]"))) == ["python_env", "z"]
    world.lock = "b" * 64
    resolve_again = submit(from_yaml(DEFAULTS + "tasks: {b: {run: b}}"), project="default", no_cache=True)
    assert list(world.run(resolve_again)) == ["python_env", "b"]
    assert world.run(cached)["a"].staging.python["sha256"] == world.lock


def test_a_failure_handler_and_finally_get_their_environment_after_an_abort() -> None:
    text = """
tasks:
  a: {run: a, allow_failure: false}
  alert: {run: b, needs: {a: failed}, python: {requirements: [slack]}}
finally:
  z: {run: z, python: {requirements: [slack]}}
"""
    world = World(a=Behaviour(exit_code=1, run_ms=1))
    world.run(text)
    assert [world.cluster.states()[name] for name in ("a", "alert", "z")] == ["failed", "succeeded", "succeeded"]
    world = World()
    world.cluster.send(submit(from_yaml(text), project="default"))
    world.run(Cancel(workflow=1))
    assert [world.cluster.states()[name] for name in ("python_env", "z")] == ["cancelled", "succeeded"]


def test_a_retry_keeps_the_lock_unless_the_requirements_change() -> None:
    world = World(b=Behaviour(exit_code=1))
    text = (
        DEFAULTS
        + """
tasks:
  a: {run: a}
  sub: {use: {tasks: {s: {run: s}}, finally: {z: {run: z, python: {requirements: [numpy]}}}}}
  b: {run: b, needs: [a, sub]}
"""
    )
    world.run(text)
    world.lock = "b" * 64
    retried = world.run(Retry(workflow=1, mended=from_yaml(text.replace("run: b", "run: fixed"))))
    assert list(retried) == ["b"] and retried["b"].staging.python["sha256"] == "a" * 64
    retried = world.run(Retry(workflow=1, mended=from_yaml(text.replace("numpy", "scipy")), may_lose=True))
    assert list(retried) == ["python_env", "a", "b", "sub__z"]
    assert {retried[name].staging.python["sha256"] for name in ("a", "b", "sub__z")} == {world.lock}


def test_only_pods_with_an_environment_mount_their_projects_directory_on_the_node() -> None:
    launches = World().run(DEFAULTS + "tasks: {a: {run: a}, b: {run: b, python: false}}")
    settings = KubernetesSettings(image="python", envs_dir="/var/envs")

    def host_mounts(settings: KubernetesSettings, task: str) -> list[tuple[str, str]]:
        pod = pod_of(settings, launches[task], 0, {"FFD_ADDRESS": "grpc://127.0.0.1:1"})["spec"]
        paths = {volume["name"]: volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume}
        mounts = pod["containers"][0]["volumeMounts"]
        return [(paths[mount["name"]], mount["subPath"]) for mount in mounts if mount["name"] in paths]

    assert host_mounts(settings, "a") == [("/var/envs", "default")]
    assert host_mounts(settings, "b") == host_mounts(KubernetesSettings(image="python"), "a") == []


@pytest.mark.parametrize("envs_dir", ["", "/var/envs"])
def test_a_pod_shares_a_read_only_input_only_in_a_directory_of_its_node(envs_dir: str) -> None:
    launches = World().run(
        DEFAULTS + "tasks: {a: {run: a, python: false, inputs: {f: {uri: 's3://data/f', read_only: true}}}}"
    )
    settings = KubernetesSettings(image="python", envs_dir=envs_dir, inputs_bytes=7)
    pod = str(pod_of(settings, launches["a"], 0, {"FFD_ADDRESS": "grpc://127.0.0.1:1"}))
    assert ("hostPath" in pod) == ("envs_dir is empty" not in pod) == bool(envs_dir)
    assert '"limit_bytes":7' in pod


def test_tasks_whose_index_urls_are_different_secrets_do_not_share_a_lock() -> None:
    tasks = ", ".join(f"{name}: {{run: a, secrets: {{UV_INDEX: index/{name}}}}}" for name in "ab")
    resolvers = [task for task in from_yaml(f"name: w\n{DEFAULTS}tasks: {{{tasks}}}").tasks if task.resolves_python]
    assert [task.secrets for task in resolvers] == [{"UV_INDEX": "index/a"}, {"UV_INDEX": "index/b"}]
    assert resolvers[0].cache != resolvers[1].cache
