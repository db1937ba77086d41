"""The table of ffd's earlier releases, and the functions that install them."""

import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from support.tiers import full_except

ROOT = Path(__file__).parents[3]
# Each release and its commit, oldest first. Add a row when work on the next version begins.
RELEASES = {
    "0.1.0-first": "2f07827",  # Two builds have this version number.
    "0.1.0": "d9722ce",
    "0.2.0": "6702789",
    "0.3.0": "3926849",
    "0.4.0": "8bff57c",
    "0.5.0": "13bc718",
    "0.6.0": "701335b",
    "0.7.0": "08cc87e",
    "0.8.0": "25e9071",
    "0.9.0": "2557469",
    "0.10.0": "d8615f0",
    "0.11.0": "57aa26e",
    "0.12.0": "4300700",
}
NEWEST = list(RELEASES)[-1]
OLDEST_LIVE_UPGRADE = "0.12.0"  # The oldest release whose running tasks survive an upgrade. Older data still opens.


def since(oldest: str) -> list[str]:
    """Return the version `oldest` and all later ones."""
    versions = list(RELEASES)
    return versions[versions.index(oldest) :]


def for_releases(*versions: str) -> pytest.MarkDecorator:
    """Run a test with each `version`. CI runs the newest release, which must be among them. The others are `full`."""
    return pytest.mark.parametrize("version", full_except([NEWEST], versions))


def for_live_upgrades() -> pytest.MarkDecorator:
    """Run a test with each `version` whose running tasks, clients and standbys must survive an upgrade."""
    return for_releases(*since(OLDEST_LIVE_UPGRADE))


def unpack_release(version: str, directory: Path) -> Path:
    """Write a release's sources to a new directory and return it. Skip the test if the checkout lacks the commit."""
    commit = RELEASES[version]
    archive = ["git", "-C", str(ROOT), "archive", "-o", f"{directory}.tar", commit, "ffd", "pyproject.toml"]
    if not shutil.which("git") or subprocess.run(archive, check=False).returncode:
        pytest.skip(f"needs git and a checkout that contains commit {commit}")
    directory.mkdir()
    subprocess.run(["tar", "-xf", f"{directory}.tar", "-C", directory], check=True)
    Path(f"{directory}.tar").unlink()
    return directory


def install(source: Path) -> None:
    """Replace the package and its entry points in `site`, as pip would."""
    shutil.rmtree("site", ignore_errors=True)
    # The bytecode saves seconds. The pattern matches the temporary files of other processes that are writing it.
    shutil.copytree(source / "ffd", "site/ffd", ignore=shutil.ignore_patterns("*.pyc.*"))
    metadata = Path("site/flowforge_daemon-0.dist-info")
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: flowforge-daemon\nVersion: 0\n")
    lines = []
    for group, points in tomllib.loads((source / "pyproject.toml").read_text())["project"]["entry-points"].items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in points.items())]
    (metadata / "entry_points.txt").write_text("\n".join(lines))
