"""Settings for all tests."""

import os
import shutil
import signal
import subprocess
import sys

import pytest

pytest.register_assert_rewrite(
    "support", *(f"ffd.testing.conformance.{name}" for name in ("blobs", "runtime", "store"))
)
pytest_plugins = [
    "support.disk_space",
    "support.effort",
    "support.forked_cli",
    "support.garbage_collection",
    "support.leftover_processes",
    "support.tiers",
    "support.timeouts",
    "support.tls_shutdown",
]

# These files start first, in this order. Otherwise, one worker would end long after the others.
LONGEST_FILES = (
    "test_real_deployment.py", "test_real_training.py", "test_real_slurm_faults.py", "real/test_real_*.py",
    "test_real_sinks.py", "test_docs.py", "test_control_plane.py",
    "test_example_project.py", "test_oidc_keycloak.py", "test_volcano.py", "web/test_web_*.py",
    "test_upgrade*.py", "slurm/test_real_*.py", "postgres/test_*.py", "test_training_survives.py", "test_kill.py",
)  # fmt: skip

# A shell starts background jobs with SIGINT ignored, nohup ignores SIGHUP, and children inherit that. Some tests send
# these signals, so restore them.
signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda number, frame: None)  # Unlike SIG_IGN, a handler is not inherited.


def pytest_runtest_setup():
    # Equal parts of tasks share one object. If that is a field's own default, the encoding omits the field, so a
    # recorded digest of a task would depend on the tests that ran before.
    if spec := sys.modules.get("ffd.core.spec"):
        spec._intern.cache_clear()


def pytest_configure(config):
    # Put the real python3 before a version manager's shim, which adds 0.1 s or more to each start.
    if "/shims/" in (shutil.which("python3") or ""):
        found = subprocess.run(["python3", "-c", "import sys; print(sys.executable)"], capture_output=True, text=True)
        if found.returncode == 0:
            os.environ["PATH"] = os.pathsep.join([os.path.dirname(found.stdout), os.environ["PATH"]])


def pytest_collection_modifyitems(items):
    paths = {item.path for item in items}
    order = {path: [not path.match(pattern) for pattern in LONGEST_FILES] for path in paths}
    items.sort(key=lambda item: order[item.path])


@pytest.fixture
def anyio_backend() -> str:
    """Run async tests on asyncio only. Older versions of anyio would also try trio, which is not installed."""
    return "asyncio"
