"""A pytest plugin that empties the temporary directory of a slow test once the test has passed.

A real cluster leaves up to 1.5 GB of images and volumes, and the server tests together would leave 11 GB. The directory
itself stays. pytest's own `tmp_path_retention_policy` removes it, so a later test can get the same path while the
earlier test's processes are still exiting.
"""

import shutil

import pytest

HAS_FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    item.stash[HAS_FAILED] = report.failed or item.stash.get(HAS_FAILED, False)
    has_passed = report.when == "teardown" and not item.stash[HAS_FAILED]
    if has_passed and item.get_closest_marker("slow") and (directory := item.funcargs.get("tmp_path")):
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(exist_ok=True)
    return report
