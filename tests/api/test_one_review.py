"""Test that a file gets the same refusal, warnings and doubts from `submit`, `retry --with` and `restart --with`."""

import json
import random
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace
from support.api.local_daemon import daemon, ended

from ffd.client.code_client import attach_snapshot
from ffd.errors import Refusal
from ffd.protocol.shapes import CodeRequest, Submission

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.safety]

FILES = {
    "clean.sh": "rm -rf ./scratch/$SLURM_JOB_ID",
    "named.sh": "rm -f old; echo $SLURM_JOB_ID >id",
    "job.sh": "#SBATCH -N 2\ntrue",
    "prep.sh": "true",
    "seed.sh": "echo ${SEED:-0}",
    "train.py": "import model",
    "model.py": "n = 1",
    "resume.py": "import os\nos.path.exists('last.ckpt')",
    "last.ckpt": "old",
}
ARTIFACT = "ffd://other/" + "0" * 64


class Fault(NamedTuple):
    task: dict
    says: str
    places: tuple[str, ...] = ("directory", "snapshot")  # where the user's files must be for this to be a fault


WARNED = [
    Fault({"run": "echo lr={{ params.lr }}"}, "{{"),
    Fault({"run": "true", "image": "python:3.12"}, "`image` is ignored"),
    Fault({"run": "bash job.sh"}, "#SBATCH lines in job.sh"),
    Fault({"run": "#SBATCH -N 2\ntrue"}, "#SBATCH lines in `run`"),
    Fault({"run": "bash named.sh", "inherit_env": False}, "could delete the wrong files"),
    Fault({"run": "true", "resources": {"cpus": 4000}}, "will never run here"),
    Fault({"run": "true", "secrets": {"KEY": "no/KEY"}}, "no/KEY"),
    Fault({"run": "python resume.py", "foreach": [1, 2]}, "has last.ckpt", ("snapshot",)),
    Fault({"run": "python train.py"}, "cannot see your files", ("nowhere",)),
    Fault({"run": "true", "cache": {"files": ["train.py"]}}, "no `base_dir`", ("nowhere",)),
]
REFUSED = [
    Fault({"run": "echo '${{ params.lr }}'"}, "quotes"),
    Fault({"run": "echo ${SEED:-0}", "cache": True}, "the script reads SEED"),
    Fault({"run": "bash seed.sh", "cache": True}, "seed.sh reads SEED"),
    Fault({"run": "true", "foreach": [1, 2], "checkpoint": {"path": "own"}}, "items share", ("directory",)),
    Fault({"run": "bash clean.sh"}, "could delete the wrong files"),
    Fault({"run": "bash clean.sh", "inherit_env": False}, "could delete the wrong files"),
    Fault({"run": "true", "retries": 1}, "retries"),
    Fault({"sbatch": ["job.sh"]}, "does not support `sbatch`"),
    Fault({"run": "true", "inputs": {"x": ARTIFACT}}, "of the project other"),
    Fault({"run": "true", "cache": {"files": ["absent"]}}, "absent", ("snapshot",)),
]


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (tmp_path / "p").mkdir(parents=True)
    for name, text in FILES.items():
        (tmp_path / "p" / name).write_text(text)
    return tmp_path / "p"


def document(tasks: list[dict], first: str = "exec sleep 600") -> bytes:
    """Build a workflow in which `tasks` wait for the task `t`, which runs `first`."""
    later = {f"t{index}": {**task, "needs": ["t"]} for index, task in enumerate(tasks)}
    start = {"run": first, "checkpoint": {"grace": "10ms"}, "retry": {"max": 1, "backoff": "1ms"}}
    return json.dumps({"name": "w", "params": {"lr": 1}, "tasks": {"t": start, **later}}).encode()


async def located(client, project: Path, place: str) -> Submission:
    """Return a submission without a workflow file, whose tasks get the files of `project` from `place`."""
    submission = Submission(source=b"", base_dir=str(project) if place == "directory" else "")
    if place == "snapshot":
        submission, _ = await attach_snapshot(client, submission, CodeRequest(max_bytes=1000), "default", str(project))
    return submission


async def answer(client, command: str, files: Submission, tasks: list[dict]) -> str | tuple:
    """Send `tasks` with a command, and return the refusal, or the warnings and the doubts."""
    faulty = replace(files, source=document(tasks))
    update = replace(faulty, base_dir="")
    if command != "submit":
        sound = [{"run": "true", **({"foreach": [1, 2]} if "foreach" in task else {})} for task in tasks]
        await client.submit_one(replace(files, source=document(sound)))
    try:
        if command == "submit":
            warnings = (await client.submit_one(faulty)).warnings
        elif command == "restart":
            warnings = (await client.restart("w", "t", document=update)).warnings
        else:
            await client.cancel("w")
            await ended(client, "w")
            warnings = (await client.preview_retry("w", document=update)).warnings
            await client.retry("w", document=update)
        result = (warnings, (await client.get("w")).doubts)
    except Refusal as refusal:
        result = f"{refusal.code}: {refusal.message}; {refusal.hint}"
        if command != "restart":
            return result
    await client.cancel("w")
    await ended(client, "w")
    return result


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("place", ["directory", "snapshot", "nowhere"])
async def test_every_command_gives_the_same_answer(tmp_path: Path, project: Path, place: str) -> None:
    rng = random.Random(place)
    cases = [[fault] for fault in WARNED + REFUSED if place in fault.places]
    cases += [rng.sample(WARNED, 5) for _ in range(3)]
    async with daemon(tmp_path) as client:
        client._submitter_env = lambda: {"SEED": "7"}
        files = await located(client, project, place)
        for faults in cases:
            tasks = [fault.task for fault in faults]
            expected = await answer(client, "submit", files, tasks)
            if len(faults) == 1:
                assert faults[0].says in str(expected)
                assert isinstance(expected, str) == (faults[0] in REFUSED), expected
            assert await answer(client, "retry", files, tasks) == expected
            assert await answer(client, "restart", files, tasks) == expected


@pytest.mark.parametrize("command", ["submit", "retry", "restart"])
@pytest.mark.parametrize(("own", "others"), [("out", "out"), ("lnk", "out"), ("out/new", "lnk/new")])
async def test_the_checkpoint_directory_of_another_run_is_refused(
    tmp_path: Path, project: Path, command: str, own: str, others: str
) -> None:
    (project / "lnk").symlink_to("out")
    task = {"run": "true", "checkpoint": {"path": own}}
    other = {"name": "other", "tasks": {"t": {**task, "checkpoint": {"path": others}, "approve": ["user:reviewer"]}}}
    async with daemon(tmp_path) as client:
        await client.submit(json.dumps(other).encode(), base_dir=str(project))
        refusal = await answer(client, command, await located(client, project, "directory"), [task])
        assert refusal.startswith("conflict: task t0: other.1 has not ended and saves its checkpoints in ")


async def test_a_checkpoint_directory_stays_taken_for_other_variables_and_links(tmp_path: Path, project: Path) -> None:
    def training(path: str) -> bytes:
        task = {"run": "true", "inherit_env": True, "checkpoint": {"path": path}, "approve": ["user:reviewer"]}
        return json.dumps({"name": "train", "tasks": {"t": task}}).encode()

    (project / "lnk").symlink_to("out")
    (project / "elsewhere").symlink_to("other")
    async with daemon(tmp_path) as client:
        client._submitter_env = lambda: {"SEED": "1"}
        await client.submit(training("lnk"), base_dir=str(project))
        client._submitter_env = lambda: {"SEED": "2"}
        with pytest.raises(Refusal, match=r"train\.1 has not ended"):
            await client.submit(training("lnk"), base_dir=str(project))
    async with daemon(tmp_path) as client:  # A new daemon must resolve the first run's path again.
        with pytest.raises(Refusal, match=r"/out \(as .*/lnk\) too"):
            await client.submit(training("out"), base_dir=str(project))
        await client.submit(training("elsewhere"), base_dir=str(project))


async def test_new_code_alone_is_reviewed(tmp_path: Path, project: Path) -> None:
    async with daemon(tmp_path) as client:
        source = document([{"run": "bash prep.sh", "inherit_env": True}], first="false")
        await client.submit_one(replace(await located(client, project, "snapshot"), source=source))
        await ended(client, "w")
        (project / "prep.sh").write_text(FILES["clean.sh"])
        with pytest.raises(Refusal, match="could delete the wrong files"):
            await client.retry("w", document=await located(client, project, "snapshot"))


async def test_an_update_notices_the_edit_behind_a_cache_hit(tmp_path: Path, project: Path) -> None:
    def source(command: str) -> bytes:
        return json.dumps({"name": "w", "tasks": {"t": {"run": command, "cache": True}}}).encode()

    async with daemon(tmp_path) as client:
        for command in ("sh prep.sh", "false"):
            await client.submit(source(command), base_dir=str(project))
            await ended(client, "w")
        (project / "prep.sh").write_text("echo edited")
        update = Submission(source=source("sh prep.sh"))
        await client.retry("w", document=update, key="k")
        await ended(client, "w")
        assert "was made before prep.sh changed" in str(await client.why("w"))

        (project / "prep.sh").write_text("echo edited again")
        assert (await client.retry("w", document=update, key="k")).duplicate


async def test_a_run_that_deleted_one_of_its_cache_files_can_be_updated(tmp_path: Path, project: Path) -> None:
    source = document([{"run": "true", "cache": {"files": ["prep.sh"]}}], first="! rm -f prep.sh")
    async with daemon(tmp_path) as client:
        await client.submit(source, base_dir=str(project))
        await ended(client, "w")
        page = await client.preview_retry("w", document=Submission(source=source))
        assert "cannot read the `cache.files` entry prep.sh" in str(page.warnings)
