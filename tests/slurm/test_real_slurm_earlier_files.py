"""Test that a gang on Slurm starts without the shards of its earlier run."""

import pytest
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety]


def test_a_gang_has_only_its_own_shards():
    with slurm_user("") as user:
        user.start_daemon()
        for count in (3, 1):
            task = {
                "run": f"mkdir -p s; for i in $(seq {count}); do echo > s/$FFD_RANK-$i; done",
                "gang": 2,
                "resources": {"cpus": 1},
                "artifacts": {"s": {"path": "s"}},
            }
            user.submit({"name": "w", "tasks": {"t": task}})
            assert user.wait("w") == "succeeded"
        assert sorted(path.name for path in (user.home / "s").iterdir()) == ["0-1", "1-1"]
        assert len(list(user.home.glob(".ffd/earlier/w.1-*/s/*"))) == 6
