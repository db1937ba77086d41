"""A task that saves nothing in a whole allocation gets a warning, and one that saves on SIGTERM does not."""

import pytest
from support.slurm.slurm_user import slurm_user, until

pytestmark = pytest.mark.full


def test_only_a_task_that_saves_nothing_needs_attention():
    with slurm_user("") as user:
        user.start_daemon()
        for signal in ("term", "usr1"):
            # Rank 0 exits before rank 1 has saved.
            save = f"[ $FFD_RANK = 0 ] || {{ sleep 1; mkdir -p {signal}; date > {signal}/model.pt; }}; exit"
            task = {
                "run": f"trap '{save}' {signal.upper()}; sleep 900 & wait",
                "gang": 2,
                "checkpoint": {"path": signal, "grace": "4s"},
                "resources": {"cpus": 1, "labels": {"slurm-pool": "short"}},
            }
            user.submit({"name": signal, "tasks": {"train": task}})
        until(lambda: user.causes("term") and user.causes("usr1"), "the first time limit")
        until(lambda: all(len(user.causes(name)["train", 0]) > 1 for name in ("term", "usr1")), "the second one")
        [event] = user.events("usr1", "item.needs_attention")
        assert "left the checkpoint directory unchanged" in event["data"]["warning"]
        assert not user.events("term", "item.needs_attention")
