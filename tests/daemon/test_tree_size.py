"""`TreeSize` agrees with `du`, and says when it has not seen everything."""

import itertools
import math
import os
import random
import subprocess
from types import SimpleNamespace

import pytest

from ffd.host import tree_size
from ffd.host.tree_size import TreeSize


def measure(root, deadline_s=math.inf):
    total = TreeSize(deadline_s, now_s=itertools.count().__next__)
    total.add_tree(str(root))
    return total


@pytest.mark.parametrize("seed", range(5))
def test_a_random_tree_has_the_size_that_du_reports(tmp_path, seed):
    rng = random.Random(seed)
    outside = tmp_path / "dataset"
    outside.write_bytes(rng.randbytes(1 << 20))
    root = tmp_path / "run"
    root.mkdir()
    directories = [root]
    files = []
    for number in range(80):
        path = rng.choice(directories) / str(number)
        kind = rng.choice(["directory", "file", "hard link", "link", "pipe"])
        if kind == "directory":
            path.mkdir()
            directories.append(path)
        elif kind == "link":
            path.symlink_to(rng.choice([outside, tmp_path, path, "missing"]))
        elif kind == "pipe":
            os.mkfifo(path)
        elif kind == "hard link" and files:
            path.hardlink_to(rng.choice(files))
        else:
            path.write_bytes(rng.randbytes(20_000))
            os.truncate(path, rng.choice([10_000, 1 << 24]))
            files.append(path)
    total = measure(root)
    assert math.ceil(total.size_bytes / 1024) == int(subprocess.check_output(["du", "-sk", root]).split()[0])
    assert not total.is_partial


def test_a_root_that_is_a_link_is_not_followed(tmp_path):
    (tmp_path / "dataset").write_bytes(os.urandom(1 << 20))
    (tmp_path / "link").symlink_to(tmp_path)
    assert measure(tmp_path / "link").size_bytes < 1 << 20


def test_counting_stops_at_the_deadline_inside_a_large_directory(tmp_path):
    for number in range(50):
        (tmp_path / str(number)).write_bytes(os.urandom(8192))
    total = measure(tmp_path, deadline_s=10)
    assert total.is_partial
    assert 0 < total.size_bytes < 20 * 8192


@pytest.mark.parametrize(("error", "is_partial"), [(PermissionError, True), (FileNotFoundError, False)])
def test_an_unreadable_directory_makes_the_size_a_lower_bound(tmp_path, monkeypatch, error, is_partial):
    def scandir(path):
        raise error

    monkeypatch.setattr(tree_size, "os", SimpleNamespace(lstat=os.lstat, scandir=scandir))
    assert measure(tmp_path).is_partial == is_partial
