"""Run generated projects on a real daemon with the local runtime, and collect their results for comparison.

    handle = runner.submit(project, directory)
    assert runner.results(handle) == runner.run(project, other_directory, no_cache=True)

The runner uses only the command line and the public gRPC API. To test another release, set `FFD_DAEMON_PYTHON` to the
Python interpreter of an environment in which that release is installed.
"""

import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import anyio
from anyio.from_thread import BlockingPortal, start_blocking_portal
from msgspec.structs import replace

from ffd.client import Client
from ffd.client.code_client import with_snapshot
from ffd.errors import Refusal
from ffd.protocol.shapes import Submission
from support.differential.random_pipelines import (
    PACKAGE,
    PACKAGE_VERSIONS,
    SECRET,
    SECRET_VALUE,
    Pipeline,
    write_launchers,
)
from support.differential.random_workflows import MAIN_FILE, Project
from support.e2e.index_settings import package_index
from support.python_envs.tiny_wheels import publish

TIMEOUT_S = 120
ENDED = ("succeeded", "failed", "cancelled")


@dataclass(frozen=True)
class Results:
    """The results of a finished workflow. Two runs are equal if their states and outputs are equal.

    Attributes:
        state: The workflow's final state.
        tasks: The state and outputs of each task. An artifact is represented by its checksum.
        causes: The message of each task that failed, and the end of its log.
        reused_count: The number of items that used a cached result.
    """

    state: str
    tasks: dict[str, tuple[str, dict[str, Any]]]
    causes: dict[str, str] = field(compare=False)
    reused_count: int = field(compare=False)


class Runner:
    """A blocking client for one daemon. Workflows are identified by their numeric ID, as a string."""

    def __init__(self, portal: BlockingPortal, client: Client, index_url: str = "", address: str = "") -> None:
        self.portal = portal
        self.client = client
        self.index_url = index_url
        self.address = address
        self._tenants: dict[Path, str] = {}

    def submit(
        self, project: Project, directory: Path, *, no_cache: bool = False, as_snapshot: bool = False, after: str = ""
    ) -> str:
        """Write the project to `directory` and submit it from there, or send it as a code snapshot.

        Each directory has its own tenant, so runs in different directories never share cached results.
        """
        tenant = self._tenants.setdefault(directory, f"p{len(self._tenants)}")
        submission = _submission(
            project, directory, params=project.given, base_dir=str(directory), project=tenant, no_cache=no_cache
        )
        submission = replace(submission, after=after)
        if as_snapshot:
            submission, _ = self.portal.call(with_snapshot, self.client, submission, str(directory))
        return str(self.portal.call(self.client.submit_one, submission).workflow)

    def submit_remotely(self, pipeline: Pipeline, directory: Path) -> str:
        """Submit a pipeline as if from another machine, so that no task runs in `directory`."""
        return str(self.portal.call(self.client.submit_one, self._remote_submission(pipeline, directory)).workflow)

    def retry_remotely(self, workflow: str, pipeline: Pipeline, directory: Path) -> None:
        document = self._remote_submission(pipeline, directory)
        self.portal.call(lambda: self.client.retry(workflow, document=document, may_lose=True))

    def _remote_submission(self, pipeline: Pipeline, directory: Path) -> Submission:
        tenant = self._tenants.setdefault(directory, f"p{len(self._tenants)}")
        submission = _submission(pipeline, directory, params=pipeline.given, project=tenant)
        submission = replace(submission, filename=str(directory / MAIN_FILE))
        return self.portal.call(with_snapshot, self.client, submission)[0]

    def run(self, project: Project, directory: Path, *, no_cache: bool = False) -> Results:
        return self.results(self.submit(project, directory, no_cache=no_cache))

    def retry_with(self, workflow: str, project: Project, directory: Path, params: dict[str, Any]) -> None:
        """Write the project to `directory`, and do the equivalent of `ffd retry --with --yes`."""
        document = _submission(project, directory, params=params)
        self.portal.call(lambda: self.client.retry(workflow, document=document, may_lose=True))

    def approve(self, workflow: str, task: str) -> None:
        """Approve a task as soon as it asks for approval. Do nothing if the task ends without asking."""
        if self.wait_for_task(workflow, task, "unapproved"):
            try:
                self.portal.call(self.client.approve, workflow, task)
            except Refusal as refusal:
                if refusal.code != "conflict":  # a failure can abort the workflow at any moment
                    raise

    def wait_for_task(self, workflow: str, task: str, state: str) -> bool:
        """Wait until a task is in `state`. Return False if the workflow ends first."""

        async def wait() -> bool:
            async with aclosing(self.client.watch(workflow, token="0.0")) as changes:
                with anyio.fail_after(TIMEOUT_S):
                    async for _ in changes:
                        if (task, state) in [(page.name, page.state) for page in await self.client.tasks(workflow)]:
                            return True
            return False

        return self.portal.call(wait)

    def results(self, workflow: str) -> Results:
        """Wait for a workflow to end, and return its results."""
        return self.portal.call(self._results, workflow)

    async def _results(self, workflow: str) -> Results:
        with anyio.fail_after(TIMEOUT_S):
            while (page := await self.client.get(workflow)).state not in ENDED:
                async for _ in self.client.watch(workflow, token=str(page.number)):
                    pass
        tasks = await self.client.tasks(workflow)
        return Results(
            page.state,
            {task.name: (task.state, _comparable(task.outputs)) for task in tasks},
            {task.name: f"{task.cause.message}\n{task.cause.tail}" for task in tasks if task.state == "failed"},
            sum(task.reused_count for task in tasks),
        )


def _submission(project: Project | Pipeline, directory: Path, /, **options: Any) -> Submission:
    project.write(directory)
    documents = {path: text.encode() for path, text in project.documents().items()}
    return Submission(source=documents.pop(MAIN_FILE), filename=MAIN_FILE, documents=documents, **options)


def _comparable(value: Any) -> Any:
    """Replace each artifact by its checksum, because its location differs between runs."""
    if isinstance(value, list):
        return [_comparable(each) for each in value]
    if isinstance(value, dict):
        return value["sha256"] if "sha256" in value else {key: _comparable(each) for key, each in value.items()}
    return value


def _write_config(state: Path) -> str:
    """Provide the secret and the package index that pipelines use, and return the index's URL."""
    secret = state / "secrets" / SECRET
    secret.parent.mkdir(parents=True, mode=0o700)
    secret.write_text(SECRET_VALUE)
    secret.chmod(0o600)
    index_url = package_index(state / "index")
    for version in PACKAGE_VERSIONS:
        publish(state / "index", PACKAGE, version)
    python = f'[python]\nindex_url = "{index_url}"\nenv = {{UV_OFFLINE = "1"}}\n'
    (state / "ffd.toml").write_text(f'[local]\nsecrets_dir = "{state}/secrets"\n{python}')
    return index_url


@contextmanager
def running_daemon(state: Path) -> Iterator[Runner]:
    """Start a daemon with 16 pretend GPUs and its state in `state`, and stop it afterward."""
    python = os.environ.get("FFD_DAEMON_PYTHON", sys.executable)
    address = f"unix:{state}/s"
    command = [python, "-m", "ffd.cli.main", "daemon", "run", "--state", str(state), "--listen", address]
    environment = os.environ | {"PATH": f"{state}/bin:{Path(python).parent}:{os.environ['PATH']}"}
    write_launchers(state / "bin")
    index_url = _write_config(state)
    command += ["--pretend", "2x8:H100", "--config", str(state / "ffd.toml")]
    with (
        subprocess.Popen(command, cwd=state, env=environment, stderr=subprocess.PIPE) as daemon,
        ThreadPoolExecutor(1) as log_reader,
        start_blocking_portal() as portal,
    ):
        try:
            assert any(b'"loaded"' in line for line in daemon.stderr), "the daemon exited at startup"
            log_reader.submit(daemon.stderr.read)  # a full pipe would block the daemon
            with portal.wrap_async_context_manager(portal.call(Client.connect, address)) as client:
                yield Runner(portal, client, index_url, address)
        finally:
            daemon.terminate()
