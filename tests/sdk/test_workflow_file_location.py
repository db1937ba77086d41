"""Test which workflow files have a directory of their own, to which `code` is relative."""

import os
import tempfile

import pytest

from ffd.sdk.snapshots.upload import is_file


@pytest.mark.skipif(not os.access("/dev/shm", os.W_OK), reason="needs a writable /dev/shm")
def test_a_file_in_shared_memory_has_a_directory_but_its_descriptor_does_not():
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as file:
        assert is_file(file.name)
        assert not is_file(f"/dev/fd/{file.fileno()}")
