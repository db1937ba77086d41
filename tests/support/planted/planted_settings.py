"""A pytest plugin for the runs against a planted bug, which only have to detect it."""

import gc

import pytest
from hypothesis import Phase, settings

gc.set_threshold(100_000)


@pytest.hookimpl(trylast=True)  # after the settings for all tests
def pytest_configure(config):
    """Keep Hypothesis from shrinking a failing example, which can take minutes, and from saving it."""
    settings.register_profile("planted", settings.default, phases=[Phase.explicit, Phase.generate], database=None)
    settings.load_profile("planted")
