"""The search for source files, and the store of their text."""

import os
import shutil
import subprocess
import time
from pathlib import Path
from random import Random

import pytest

from ffd.host.submitted import search, store
from ffd.host.submitted.search import Search, is_storable
from ffd.host.submitted.store import Entry, SourceStore
from ffd.host.submitted.texts import StoredSet

LATER_NS = 10**10  # By then, no file is too new for its status to be trusted.


def write(root: Path, *names: str) -> None:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"text of {name}")


def found(root: Path) -> set[str]:
    return {os.path.relpath(path, root) for path in Search(str(root), "").files}


def test_only_code_and_settings_without_credentials_are_found(tmp_path):
    sources = {"a.py", "Makefile", "conf/b.json", "model_config.json", "jobs/a.sh", "pkg/secrets.py"}
    credentials = {".env.yaml", ".aws/a.yaml", "secrets.yaml", "conf/my-credentials.json", "secrets/a.yaml"}
    others = {"data.json", "a.csv", "env/pyvenv.cfg", "env/a.py", "node_modules/a.js", "large.py"}
    write(tmp_path, *sources, *credentials, *others)
    os.truncate(tmp_path / "large.py", search.FILE_BYTES + 1)
    os.mkfifo(tmp_path / "pipe.py")
    (tmp_path / "link.yaml").symlink_to(".aws/a.yaml")
    (tmp_path / "loop").symlink_to(".")
    (tmp_path / os.fsdecode(b"\xff.py")).touch()
    assert found(tmp_path) == sources
    assert not any(is_storable(str(tmp_path / name), str(tmp_path)) for name in credentials)
    assert not is_storable("/etc/passwd", str(tmp_path))


def test_data_does_not_keep_the_search_from_a_deep_package(tmp_path, monkeypatch):
    monkeypatch.setattr(search, "SAMPLE_COUNT", 20)
    monkeypatch.setattr(search, "ENTRIES_COUNT", 150)
    sources = {"src/pkg/__init__.py", "src/pkg/a/__init__.py", "src/pkg/a/b/c.py", *(f"flat/{n}.py" for n in range(30))}
    write(tmp_path, *sources, *(f"labels/{n}.yaml" for n in range(30)))
    write(tmp_path, *(f"images/train/{n // 15}/{n}.jpg" for n in range(225)))
    assert found(tmp_path) == sources


@pytest.mark.process
@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
@pytest.mark.parametrize("seed", range(10))
def test_the_search_ignores_what_git_ignores(tmp_path, seed):
    rng = Random(seed)
    directories = ["", "a/", "b/", "a/b/", "a/out/", "out/", "out/a/b/"]
    names = [directory + name for directory in directories for name in ("x.py", "y1.py", "z.yaml")]
    patterns = ["out", "out/", "/out", "out/*", "*.yaml", "/x.py", "a/b", "**/b", "a/**/x.py", "a/**", "y[0-9].py"]
    patterns += ["[!x].*", "a/*.py", "?.py", "# x.py", "x.py/", "*/", "b/ "]
    write(tmp_path, *names)

    def git(*words: str) -> list[str]:
        return subprocess.check_output(["git", *words], cwd=tmp_path, text=True).split()

    git("init", "-q")
    git("add", rng.choice(names), "a/x.py")
    for directory in ("", "a/"):
        lines = [rng.choice(["", "", "!"]) + pattern for pattern in rng.sample(patterns, 3)]
        (tmp_path / directory / ".gitignore").write_text("\r\n".join(lines))
    listed = {name for name in git("ls-files", "-co", "--exclude-standard") if ".gitignore" not in name}
    assert found(tmp_path) == listed
    assert found(tmp_path / "a") >= {name[2:] for name in listed if name.startswith("a/")}


def test_unchanged_text_is_neither_read_nor_stored_again_and_goes_with_its_last_run(tmp_path, monkeypatch):
    project = tmp_path / "project"
    write(project, *(f"m{number}.py" for number in range(800)))
    reads: list[str] = []
    read_source = store._read_source
    monkeypatch.setattr(store, "_read_source", lambda path: reads.append(path) or read_source(path))
    sources = SourceStore(str(tmp_path / "runs"), str(tmp_path / "runs"))

    def submit(workflow: int) -> StoredSet:
        reads.clear()
        submission = sources.add(Search(str(project), "").files, time.time_ns() + LATER_NS)
        sources.save(workflow, Entry(0, [submission]))
        return StoredSet(sources.path, list(submission.packs))

    def on_disk() -> bytes:
        return b"".join(path.read_bytes() for path in Path(sources.path).glob("*/*"))

    first = submit(1)
    assert submit(2).packs == first.packs and not reads
    (project / "m7.py").write_text("edited")
    assert sources.differing(first) == [str(project / "m7.py")]
    third = submit(3)
    assert len(set(third.packs) - set(first.packs)) == 1 and len(reads) < 200
    assert [each.text(str(project / "m7.py")) for each in (first, third)] == [b"text of m7.py", b"edited"]
    assert not any(path.stat().st_mode & 0o077 for path in (tmp_path / "runs").rglob("*"))

    sources = SourceStore(str(tmp_path / "runs"), str(tmp_path / "runs"))  # as after a restart
    sources.delete([1])
    assert b"text of m7.py" in on_disk()
    sources.delete([2])
    assert b"text of m7.py" not in on_disk() and b"text of m8.py" in on_disk()
    unaccepted = sources.add(Search(str(project), "").files, time.time_ns())
    sources.delete([3])
    assert StoredSet(sources.path, unaccepted.packs).text(str(project / "m7.py")) == b"edited"
    del unaccepted
    sources.delete([])
    assert not on_disk()


def test_the_text_of_a_deleted_run_does_not_wait_for_garbage_collection(tmp_path):
    write(tmp_path / "project", "a.py")
    sources = SourceStore(str(tmp_path / "runs"), str(tmp_path / "runs"))
    submission = sources.add(Search(str(tmp_path / "project"), "").files, time.time_ns())
    sources.save(1, Entry(0, [submission]))
    sources.delete([1])
    assert submission.packs and not list(Path(sources.path).glob("*/*"))
