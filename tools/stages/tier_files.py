"""List the test files that CI's later stages need, so that their workers do not each collect the whole suite.

Markers also come from fixtures and paths, so only a collection can tell. `python -m tools.stages.tier_files` runs one,
and writes a list for each stage. pytest reads such a list from the argument `@FILE`.
"""

import sys

import pytest

from tools.steps import REPOSITORY

SLOW_FILES = REPOSITORY / "build/test-files/slow.txt"
SERVER_FILES = REPOSITORY / "build/test-files/servers.txt"


class TierFiles:
    def pytest_collection_finish(self, session: pytest.Session) -> None:
        slow = {item.path for item in session.items if not item.get_closest_marker("server")}
        servers = {item.path for item in session.items if item.get_closest_marker("server")}
        for target, paths in ((SLOW_FILES, slow), (SERVER_FILES, servers)):
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_text("".join(f"{path}\n" for path in sorted(paths)))


if __name__ == "__main__":
    sys.exit(pytest.main(["--collect-only", "-qq", "--effort", "ci", "-m", "slow and not full"], [TierFiles()]))
