"""Test that a gang on Slurm fails if it leaves shards of its earlier run."""

import pytest
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety]


def test_a_gang_fails_with_stale_shards():
    with slurm_user("") as user:
        user.start_daemon()
        for count, state in ((3, "succeeded"), (1, "failed")):
            task = {
                "run": f"mkdir -p s; for i in $(seq {count}); do echo > s/$FFD_RANK-$i; done",
                "gang": 2,
                "resources": {"cpus": 1},
                "artifacts": {"s": {"path": "s"}},
            }
            user.submit({"name": "w", "tasks": {"t": task}})
            assert user.wait("w") == state
        assert len(list(user.home.glob("s/*"))) == 6
