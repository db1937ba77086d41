"""Settings for all tests."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess

import pytest
from hypothesis import HealthCheck, settings

pytest.register_assert_rewrite("support")
pytest_plugins = [
    "support.disk_space",
    "support.forked_cli",
    "support.garbage_collection",
    "support.leftover_processes",
    "support.tls_shutdown",
]

SLOW_TIMEOUT_S = 3_600
# These files start first, in this order. Otherwise, one worker would end long after the others.
LONGEST_FILES = (
    "real/test_real_*.py", "test_real_sinks.py", "test_docs.py", "test_control_plane.py",
    "test_example_project.py", "test_oidc_keycloak.py", "test_volcano.py", "web/test_web_*.py",
)  # fmt: skip

# A shell starts background jobs with SIGINT ignored, and children inherit that. Some tests send it, so restore it.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_configure(config):
    # A property test must not depend on chance or on the machine's speed. Only `./dev test-slow` draws new examples.
    is_seeded = config.getoption("markexpr") != "slow"
    settings.register_profile("ffd", deadline=None, derandomize=is_seeded, suppress_health_check=[HealthCheck.too_slow])
    settings.load_profile("ffd")
    # Put the real python3 before a version manager's shim, which adds 0.1 s or more to each start.
    if "/shims/" in (shutil.which("python3") or ""):
        found = subprocess.run(["python3", "-c", "import sys; print(sys.executable)"], capture_output=True, text=True)
        if found.returncode == 0:
            os.environ["PATH"] = os.pathsep.join([os.path.dirname(found.stdout), os.environ["PATH"]])


@pytest.hookimpl(tryfirst=True)  # before `-m` selects the tests
def pytest_collection_modifyitems(items):
    """Mark `test_real_*.py` as server tests, and server and long tests as slow. Give slow tests more time.

    A case in `test_real_*.py` that has its own `slow` marker is left to `./dev test-slow`.
    """
    paths = {item.path for item in items}
    order = {path: [not path.match(pattern) for pattern in LONGEST_FILES] for path in paths}
    items.sort(key=lambda item: order[item.path])
    for item in items:
        if item.path.name.startswith("test_real_") and not item.get_closest_marker("slow"):
            item.add_marker(pytest.mark.server)
        if item.get_closest_marker("server") or item.get_closest_marker("long"):
            item.add_marker(pytest.mark.slow)
        if item.get_closest_marker("slow") and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(SLOW_TIMEOUT_S))


@pytest.fixture
def anyio_backend() -> str:
    """Run async tests on asyncio only. Older versions of anyio would also try trio, which is not installed."""
    return "asyncio"
