"""Old names work with threads, pickle, mock, reload and subclasses."""

from __future__ import annotations

import pickle
import subprocess
import sys
import textwrap
from importlib.machinery import SourceFileLoader
from unittest import mock

import pytest

from ffd.core import again
from ffd.core._cache import cache_key
from ffd.testing import _cluster
from ffd.tui._widgets.lines import Lines


def run_in_new_process(code):
    result = subprocess.run([sys.executable, "-c", textwrap.dedent(code)], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


def test_a_renamed_attribute_can_be_read_and_written():
    simulated = _cluster.Cluster(())
    assert simulated.story is simulated.event_log
    simulated.story = ["event"]
    assert simulated.event_log == ["event"]
    assert simulated.state.space is simulated.state.capacity


def test_the_old_name_of_a_method_calls_an_override_of_the_current_name():
    class Subclass(Lines):
        def redraw(self):
            return "overridden"

    assert Subclass().draw_again() == "overridden"


def test_mock_restores_a_renamed_attribute():
    simulated = _cluster.Cluster(())
    original = simulated.event_log
    with mock.patch.object(simulated, "story", ["event"]):
        assert simulated.event_log == ["event"]
    assert simulated.event_log is original


def test_mock_patches_a_module_through_its_old_path():
    with mock.patch("ffd.core.deed.KEY_BYTES", 1):
        assert cache_key.KEY_BYTES == 1
    assert cache_key.KEY_BYTES == 16


def test_a_pickle_with_an_old_class_path_loads():
    assert pickle.loads(b"cffd.core.again\nAgain\n((Vtrain\nttR.") == again.RetryPlan(("train",))  # noqa: S301


def test_an_adapted_function_can_be_pickled():
    assert pickle.loads(pickle.dumps(again.what_runs_again)) is again.what_runs_again  # noqa: S301


def test_a_module_keeps_its_regular_loader():
    assert type(_cluster.__loader__) is type(_cluster.__spec__.loader) is SourceFileLoader


@pytest.mark.slow
def test_old_names_survive_a_reload():
    run_in_new_process("""
        import importlib
        from ffd.daemon import publisher
        importlib.reload(publisher)
        assert publisher.Publisher.story
        assert publisher.Subscription(7, 0, 1, None).workflow == 7

        from ffd.core import again
        importlib.reload(again)
        assert again.what_runs_again.__wrapped__ is again.plan_retry
    """)


def test_threads_can_import_an_old_path_concurrently():
    run_in_new_process("""
        import time
        from concurrent.futures import ThreadPoolExecutor
        import ffd.core

        def load(index):
            time.sleep(index / 200)  # start while another thread is in the middle of the import
            from ffd.core.space import Space
            return Space

        assert len(set(ThreadPoolExecutor(8).map(load, range(8)))) == 1
    """)
