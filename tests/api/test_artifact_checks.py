"""The daemon serves an artifact that is not stored only while it has its recorded checksum."""

import subprocess

import anyio
import pytest

from ffd.api.operations import artifact_checks, artifact_files
from ffd.api.operations.artifact_checks import ArtifactCheck
from ffd.api.operations.artifact_files import ArtifactFiles
from ffd.errors import Refusal

CHECKSUM = "find -L . -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum"


class CountingFiles(ArtifactFiles):
    read_bytes = 0
    failing_offset = -1

    def read(self, relative, offset):
        if offset == self.failing_offset:
            raise TimeoutError
        data = super().read(relative, offset)
        self.read_bytes += len(data)
        return data


@pytest.fixture
def artifact(tmp_path, monkeypatch):
    monkeypatch.setattr(artifact_files, "PIECE_BYTES", 10)
    monkeypatch.setattr(artifact_checks, "READS_COUNT", 2)
    root = tmp_path / "1/ckpt"
    (root / "sub").mkdir(parents=True)
    (root / "model").write_bytes(b"m" * 100)
    (root / "sub/config").write_bytes(b"c")
    checksum = subprocess.check_output(["sh", "-c", CHECKSUM], cwd=root, text=True).split()[0]
    check = ArtifactCheck("ckpt", {"uri": str(root), "sha256": checksum})
    return root, CountingFiles(str(tmp_path), 1, str(root)), check


def read(files, check, path):
    anyio.run(check.before_read, files, path)
    return check.read(files, path, 0)


@pytest.mark.safety
@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize("change", ["printf d > sub/config", ": > sub/config", "rm model", "touch new", "mv model m"])
def test_a_changed_directory_is_refused(artifact, change, is_known):
    root, files, check = artifact
    if is_known:
        anyio.run(check.entries, files)
    subprocess.run(["sh", "-c", f"sleep 0.02; {change}"], cwd=root, check=True)
    with pytest.raises(Refusal, match="has changed since it was registered"):
        anyio.run(check.entries, files)
    if is_known and "config" not in change:  # These are still the task's bytes.
        assert read(files, check, "sub/config") == b"c"
    else:
        with pytest.raises(Refusal, match="has changed since it was registered"):
            read(files, check, "sub/config")


def test_each_version_of_a_file_is_hashed_once_even_after_an_interruption(artifact):
    root, files, check = artifact
    files.failing_offset = 50
    with pytest.raises(TimeoutError):
        anyio.run(check.entries, files)
    files.failing_offset = -1
    for _ in range(2):
        anyio.run(check.entries, files)
    assert files.read_bytes == 101
    (root / "copy").write_bytes(b"c")
    (root / "copy").replace(root / "sub/config")
    assert read(files, check, "sub/config") == b"c" and files.read_bytes == 103


def test_an_unchecked_listing_reads_nothing_but_refuses_a_known_change(artifact):
    root, files, check = artifact
    (root / "new").touch()
    assert len(check.unchecked_entries(files)) == 5 and not files.read_bytes
    for listing in (lambda: anyio.run(check.entries, files), lambda: check.unchecked_entries(files)):
        with pytest.raises(Refusal, match="has changed since it was registered"):
            listing()
    (root / "new").unlink()
    assert check.unchecked_entries(files) == anyio.run(check.entries, files)
