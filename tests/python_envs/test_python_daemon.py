"""Run tasks with a `python` field on a real daemon, with a mirror in a local directory."""

import json
import shutil
import sys
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.python_envs.tiny_wheels import publish, wheel

from ffd.client.client import Client, Submission, with_snapshot
from ffd.daemon.bootstrap import running
from ffd.errors import Refusal
from ffd.host.config.settings import build

pytestmark = [pytest.mark.full, pytest.mark.process]

STEPS = """
import sys
import ffd, low
def report():
    return {"seen": [low.VERSION, sys.prefix, ffd.current().task]}
"""
REPORT = {"call": "steps:report", "outputs": {"seen": "json"}}
# Stand-ins for the launchers, which start two processes in a replica.
LAUNCHER = (
    "import os, subprocess; return max(subprocess.call({command}, env=os.environ | {{{variable!r}: n}}) for n in '10')"
)
LAUNCHERS = {
    "torchrun": LAUNCHER.format(command="[sys.executable, *sys.argv[1:]]", variable="LOCAL_RANK"),
    "mpirun": LAUNCHER.format(command="sys.argv[5:]", variable="OMPI_COMM_WORLD_LOCAL_RANK"),
}
RANKS = """
import os, ffd, low
@ffd.task
def shard() -> ffd.File:
    name = os.environ["FFD_RANK"] + os.environ["LOCAL_RANK"]
    os.makedirs(f"out{name}")
    open(f"out{name}/{name}", "w").close()
    return ffd.File(f"out{name}")
def main():
    assert open("data").read() == low.VERSION
    rank = os.environ.get("LOCAL_RANK") or os.environ["OMPI_COMM_WORLD_LOCAL_RANK"]
    return {"seen": [rank, os.environ.get("PRTE_MCA_hwloc_default_binding_policy", "")]}
"""
# A build backend that takes the package's version and its dependency from files whose paths it computes.
BACKEND = """
from pathlib import Path
from tiny_wheels import wheel
def build_wheel(directory, *_, **__):
    version, dependency = (Path.cwd().parent / "meta".upper()).read_text().split()
    return wheel(Path(directory), "lib", version, dependency).name
"""
SHARDS = "${{ tasks.shard.artifacts.result.uri }}"


class Project:
    """A project directory, and the runs of its workflows."""

    def __init__(self, client: Client, home: Path) -> None:
        self.client, self.root, self.index = client, home / "project", home / "index"
        self.root.mkdir()
        self.write({"requirements.txt": "-r base.txt", "base.txt": "low", "steps.py": STEPS})

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.root / name).write_text(text)

    async def submission(self, no_cache: bool = False, **fields: Any) -> Submission:
        document = {"name": "w", "defaults": {"python": {"requirements": "requirements.txt"}}, **fields}
        request = Submission(source=json.dumps(document).encode(), no_cache=no_cache)
        return (await with_snapshot(self.client, request, str(self.root)))[0]

    async def run(self, request: Submission) -> dict[str, Any]:
        await self.client.submit_one(request)
        return await self.wait()

    async def wait(self) -> dict[str, Any]:
        async for _ in self.client.watch("w", token="0.0"):
            if (await self.client.get("w")).ended_at_ms:
                break
        return {task.name: task for task in await self.client.tasks("w")}


async def scenario(home: Path) -> None:
    index = publish(home / "index", "low", "1.0")
    address = f"unix:{home}/s"
    settings = {
        "daemon": {"state_dir": str(home / "state"), "listen": [address], "pretend": "1x8:H100"},
        "python": {"index_url": index, "env": {"UV_OFFLINE": "1"}},
    }
    async with running(build(settings, "test")), await Client.connect(address) as client:
        project = Project(client, home)
        await check_reuse(project, home)
        await check_mistakes(project)
        await check_outside_inputs(project, home)
        await check_launchers(project)
        await check_computed_paths(project)
        await check_outside_build(project, home)
        await check_commands(project)


async def check_reuse(project: Project, home: Path) -> None:
    tasks = {"sweep": {**REPORT, "foreach": [1, 2]}, "gang": {"command": ["low"], "gang": 2}}
    first = await project.run(await project.submission(tasks=tasks, **{"finally": {"last": REPORT}}))
    assert {task.state for task in first.values()} == {"succeeded"}, first
    version, venv, _ = first["last"].outputs["seen"]
    assert version == "1.0" and first["sweep"].outputs["seen"] == [["1.0", venv, "sweep"]] * 2
    assert [str(path.parents[1]) for path in (home / "state/envs").glob("*/*/bin/python")] == [venv]

    publish(project.index, "low", "2.0")
    project.write({"steps.py": STEPS + "# edited\n"})
    hidden = project.index.rename(home / "hidden")  # A warm start must not need the index.
    edited = await project.run(await project.submission(tasks={"a": REPORT}))
    assert edited["python_env"].reused_from and edited["a"].outputs["seen"] == ["1.0", venv, "a"]
    hidden.rename(project.index)

    project.write({"pyproject.toml": "[tool.uv]\npackage = false"})  # This setting does not concern the packages.
    assert (await project.run(await project.submission(tasks={"a": REPORT})))["python_env"].reused_from

    fresh = await project.run(await project.submission(no_cache=True, tasks={"a": REPORT}))
    assert fresh["a"].outputs["seen"][0] == "2.0"


async def check_mistakes(project: Project) -> None:
    tasks = {"a": {**REPORT, "resources": {"gpus": 8}}}
    project.write({"base.txt": "low==7"})
    failed = await project.run(await project.submission(tasks=tasks))
    assert "no version of low==7" in failed["python_env"].cause.message and failed["a"].attempt == 0
    project.write({"base.txt": "low<2"})
    await project.client.retry("w", document=await project.submission(tasks=tasks))
    assert (await project.wait())["a"].outputs["seen"][0] == "1.0"

    # Without a workflow file, new code resolves the requirements again only if they have changed.
    for requirement, again in (("low<2", ["a"]), ("low<3", ["a", "python_env"])):
        project.write({"base.txt": requirement, "steps.py": STEPS + "# fixed\n"})
        code_only = Submission(source=b"", code=(await project.submission(tasks=tasks)).code)
        page = await project.client.preview_retry("w", document=code_only, task="a")
        assert sorted(each.task for each in page.again) == again

    project.write({"base.txt": "-c missing.txt"})
    with pytest.raises(Refusal, match=r"base\.txt refers to missing\.txt"):
        await project.run(await project.submission(tasks=tasks))
    with pytest.raises(Refusal, match=r"reads a\.txt from the code snapshot, but there is none"):
        await project.client.submit(b"tasks: {a: {run: a, python: {requirements: a.txt}}}")
    listed = b"name: w\ntasks: {a: {run: python -c 'import ffd; import low', python: {requirements: [low<2]}}}"
    assert (await project.run(Submission(source=listed)))["a"].state == "succeeded"


async def check_outside_inputs(project: Project, home: Path) -> None:
    """Follow a variable of the requirements and a package at an absolute path, which are not in the snapshot."""
    project.write({"base.txt": f"--extra-index-url file://{home}/builds/${{LOW}}\nlow"})
    for version in ("0.1", "0.2"):
        publish(home / "builds" / version, "low", version)
        done = await project.run(await project.submission(tasks={"a": {**REPORT, "env": {"LOW": version}}}))
        assert done["a"].outputs["seen"][0] == version
    with pytest.raises(Refusal, match=r"use \$\{LOW\}, which needs one value"):
        await project.run(await project.submission(tasks={"a": {**REPORT, "env": {"LOW": "1.0"}}, "b": REPORT}))

    for edition in "12":
        project.write({"base.txt": str(wheel(home / "outside", "own", "1.0", main=f"return {edition}"))})
        task = {"run": f"python -c 'import own; assert own.main() == {edition}'"}
        assert (await project.run(await project.submission(tasks={"a": task})))["a"].state == "succeeded"


async def check_launchers(project: Project) -> None:
    """Take each launcher from the task's environment, and give every process the code, the packages and the input."""
    wheels = [f"./{wheel(project.root, name, '1.0', main=main).name}" for name, main in LAUNCHERS.items()]
    project.write({"base.txt": "\n".join(["low<2", *wheels]), "ranks.py": RANKS})
    gang = {**REPORT, "call": "ranks:main", "inputs": {"data": "${{ tasks.data.artifacts.out.uri }}"}}
    tasks = {
        "data": {"run": "printf 1.0 >out", "artifacts": {"out": {"path": "out", "store": True}}},
        **{name: {**gang, "gang": {"replicas": 2, "launcher": name}} for name in ("torchrun", "mpi")},
        "shard": {
            "call": "ranks:shard.with_files",
            "gang": {"replicas": 2, "launcher": "torchrun"},
            "artifacts": {"result": {"path": "ffd-outputs/result", "store": True}},
        },
        "shards": {"run": "test $(ls in | xargs | tr ' ' ,) = 00,01,10,11", "inputs": {"in": SHARDS}},
    }
    done = await project.run(await project.submission(tasks=tasks))
    assert done["shards"].state == "succeeded", done["shards"].cause
    assert [done[name].outputs for name in ("torchrun", "mpi")] == [{"seen": ["0", ""]}, {"seen": ["0", "none"]}]


async def check_computed_paths(project: Project) -> None:
    """Build a local package again if, and only if, a file has changed that its build has read."""
    (project.root / "lib").mkdir()
    build_system = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
    helper = (Path(__file__).parents[1] / "support/python_envs/tiny_wheels.py").read_text()
    project.write({"lib/pyproject.toml": build_system, "lib/backend.py": BACKEND, "lib/tiny_wheels.py": helper})
    project.write({"base.txt": "./lib", "steps.py": STEPS.replace("ffd.current().task", "__import__('lib').VERSION")})

    async def run(files: dict[str, str], no_cache: bool = False) -> Any:
        project.write(files)
        task = (await project.run(await project.submission(no_cache, tasks={"a": REPORT})))["a"]
        return task.outputs.get("seen") or task.cause.message

    first = await run({"META": "1 low<2"})
    assert first[::2] == ["1.0", "1"] and await run({"other.py": "", "ranks.py": ""}) == first
    assert (await run({"META": "2 low<2"}))[::2] == ["1.0", "2"]
    assert await run({"META": "1 low<2"}) == first
    assert "lib now requires low>=2" in await run({"META": "3 low>=2"})
    assert (await run({}, no_cache=True))[::2] == ["2.0", "3"]


async def check_outside_build(project: Project, home: Path) -> None:
    """Build a package at an absolute path again after --no-cache, or after an edit of a path that it spells out."""
    package = shutil.copytree(project.root / "lib", home / "repository/lib")
    project.write({"base.txt": f"low<2\n{package}", "uv.toml": 'required-version = "<0.1"'})

    async def run(version: str, no_cache: bool = False) -> str:
        (package.parent / "META").write_text(f"{version} low<2")
        done = await project.run(await project.submission(no_cache, tasks={"a": REPORT}))
        assert "`required-version` is <0.1" in done["python_env"].warning, done
        return str(done["a"].outputs["seen"][2])

    assert [await run("1"), await run("2", no_cache=True), await run("2")] == ["1", "2", "2"]
    (package / "setup.cfg").write_text("[metadata]\nversion = file: ../META")
    assert [await run("3"), await run("4")] == ["3", "4"]
    (project.root / "uv.toml").unlink()


async def check_commands(project: Project) -> None:
    """Run the project's own command with the code of each snapshot."""
    metadata = '[project]\nname = "app"\nversion = "1"\nscripts = {greet = "app:main"}\n'
    project.write({"base.txt": "-e .", "pyproject.toml": metadata})
    task = {"run": "greet >$FFD_OUTPUT", "workdir": "lib", "outputs": {"seen": "int"}}
    for edition in (1, 2):
        project.write({"app.py": f"def main(): print('seen={edition}')"})
        done = await project.run(await project.submission(tasks={"a": task}))
        assert done["a"].outputs == {"seen": edition}, done


def test_environments_are_resolved_once_reused_and_refreshed(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    anyio.run(scenario, tmp_path_factory.mktemp("envs"))
