"""Each path that a task gets in a variable is usable on a real Slurm. The workflows are those that the kubelets run."""

import json

import pytest
from support.doc_pages import FENCE, ROOT
from support.slurm.slurm_user import slurm_user

PAGE = ROOT / "tests/kubernetes/real/path-variables.md"
HAND_OVER = {
    "write": {"run": 'echo result > "$FFD_RUN_DIR/a"'},
    "read": {"needs": ["write"], "run": 'cp "$FFD_RUN_DIR/a" b'},
}


@pytest.mark.full
def test_the_paths_are_usable_and_a_retry_finds_its_saves():
    with slurm_user("") as user:
        project = user.home / "project"
        user.cluster.run("mkdir", project)
        for _, info, body in FENCE.findall(PAGE.read_text()):
            if info.startswith(" file="):
                (project / info.removeprefix(" file=")).write_text(body)
        user.start_daemon()
        user.ffd("submit", "--name", "first", "--", "sh", "-c", "echo result > c")
        user.ffd("submit", "--name", "second", "--after", "first", "--", "sh", "-c", 'grep result "$FFD_AFTER_DIR/c"')
        user.wait("second")  # Other runs in the same directory would give it a warning.
        for name in ("plain", "sdk", "others"):
            user.ffd("submit", project / f"{name}.yaml")
        user.submit({"name": "files", "tasks": HAND_OVER})

        for name in ("plain", "sdk", "others", "files", "second"):
            assert user.wait(name) == "succeeded", user.ffd("logs", name)
            page = json.loads(user.ffd("describe", name, "-o", "json"))
            assert not page["workflow"]["doubts"] and not any(task["warning"] for task in page["tasks"]), page
            if name in ("plain", "sdk"):
                assert page["tasks"][0]["outputs"] == {"start": 100}
