"""Test that the division of the cluster's GPU-hours survives a backup and a restore."""

from pathlib import Path

import pytest
from support.backup.installation import Installation
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.full]


def recorded(site: Installation) -> dict[str, float]:
    """Return the figures that do not grow on an idle cluster."""
    cluster = site.json("usage")["cluster"] or {}
    return {name: hours for name, hours in cluster.items() if not name.startswith(("total", "unrecorded", "free"))}


def test_the_totals_survive_a_restore(home: Path) -> None:
    (home / "new").mkdir()
    with Installation(home, daemon={"runtime": "virtual", "pretend": "2x8:H100"}) as site:
        site.start()
        site.ffd("nodes", "cordon", "node-0001")
        site.run("w", "true", resources={"gpus": 2}, env={"VIRTUAL_DURATION": "3s"})
        eventually(lambda: recorded(site).get("down_gpu_hours"), what="a sample")
        site.ffd("nodes", "uncordon", "node-0001")
        site.stop()
        site.start()
        before = recorded(site)
        site.ffd("backup", "create", home / "b")
    assert before["running_gpu_hours"] and before["down_gpu_hours"]

    with Installation(home / "new", **site.tables) as restored:
        restored.ffd("restore", home / "b")
        restored.start()
        after = recorded(restored)
    assert after == before
