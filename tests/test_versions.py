"""Versions of ffd are compared as numbers."""

from itertools import product

from support.e2e.releases import RELEASES

import ffd
from ffd.portable.versions import is_older


def test_versions_are_ordered_by_their_numbers():
    releases = list(product([0, 1, 2, 10], [0, 1, 5, 9, 10, 50]))
    for (major, minor), release in product(releases, releases):
        assert is_older(f"{major}.{minor}.3", release) == ((major, minor) < release)


def test_each_earlier_release_is_older_than_this_one():
    major, minor = map(int, ffd.__version__.split(".")[:2])
    assert all(is_older(version, (major, minor)) for version in RELEASES)
    assert not is_older(ffd.__version__, (major, minor))


def test_an_unreadable_version_is_not_older():
    assert not is_older("", (0, 10))
    assert not is_older("main", (0, 10))
