"""The cases of `features` that copy or check users' files, with real tasks."""

import os
import sys
import time
from pathlib import Path
from typing import Any

from bench.daemon import document
from bench.features.harness import Case, Harness, Result, shell_s
from bench.snapshot_submission import FUNCTION

PYTHON = f"{sys.executable} -B"
COPY = 'cp -r {} "$(mktemp -d -p ..)"'
HASH = "find {} -type f -exec sha256sum {{}} +"
IMPORT_ALL = "for number in range({}): __import__(f'source.package_{{number // 100}}.module_{{number}}')"
READ_ALL = "import glob\nfor path in glob.glob('source/*/*'): open(path).read()"
AGE_S = 3600


def _write_source(count: int) -> None:
    """Write `count` Python files below `source`, which were last edited an hour ago."""
    edited_at_s = time.time() - AGE_S
    for number in range(count):
        path = Path(f"source/package_{number // 100}/module_{number}.py")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(FUNCTION.format(number + step) for step in range(10)))
        os.utime(path, (edited_at_s, edited_at_s))


def _run_s(harness: Harness, name: str, task: dict[str, Any], **fields: Any) -> float:
    """Return the cost of `ffd run` for a workflow of one task."""
    Path(f"{name}.json").write_bytes(document(name, {"t": task}, **fields))
    return harness.cost_s(lambda: harness.ffd("run", f"{name}.json"))


def snapshot(harness: Harness, count: int) -> list[Result]:
    """Pack, store and unpack a code snapshot."""
    _write_source(count)
    cpu_s = _run_s(harness, "packed", {"run": "test -d source"}, code=".")
    tar_s = shell_s('tar -cz source | tar -xz -C "$(mktemp -d -p ..)"')
    return [Result(f"`code` with {count:,} files", cpu_s, "tar -cz, tar -xz", tar_s)]


def submitted_files(harness: Harness, count: int) -> list[Result]:
    """Store the source files of a job without `code`, which then imports them all."""
    _write_source(count)
    Path("train.py").write_text(IMPORT_ALL.format(count))
    cpu_s = _run_s(harness, "plain", {"run": f"{PYTHON} train.py"})
    bare_s = shell_s(f"tar -cz source; {PYTHON} train.py")
    return [Result(f"no `code`, {count:,} imported files", cpu_s, "tar -cz, python", bare_s)]


def cache(harness: Harness, count: int) -> list[Result]:
    """Record the files that a cached task reads, and check them before a hit."""
    _write_source(count)
    for path in Path("source").glob("*/*.py"):
        path.rename(path.with_suffix(".csv"))
    Path("prepare.py").write_text(READ_ALL)
    task = {"run": f"{PYTHON} prepare.py", "cache": True}
    miss_s = _run_s(harness, "cached", task)
    hit_s = harness.read_s(lambda: harness.ffd("run", "cached.json"))
    assert "cached result" in harness.ffd("run", "cached.json")
    hash_s = shell_s(HASH.format("source"))
    python_s = shell_s(f"{PYTHON} prepare.py")
    return [
        Result(f"cache miss, {count:,} files read", miss_s, "python, sha256sum", python_s + hash_s),
        Result(f"cache hit, {count:,} files read", hit_s, "sha256sum", hash_s),
    ]


def _store_and_get(harness: Harness, contents: str) -> list[Result]:
    """Store the path `source` as an artifact, and download it."""
    task = {"run": f"cp -r {Path('source').resolve()} model", "artifacts": {"model": {"path": "model", "store": True}}}
    Path("job").mkdir()
    os.chdir("job")
    store_s = _run_s(harness, "lm", task)
    os.chdir("..")
    get_s = harness.cost_s(lambda: harness.ffd("artifact", "get", "lm/t", "model", "downloaded"))
    copy_s = shell_s(COPY.format("source"), 1)
    hash_s = shell_s(HASH.format("source"), 1)
    return [
        Result(f"write and store an artifact of {contents}", store_s, "cp twice, sha256sum", 2 * copy_s + hash_s),
        Result(f"`artifact get` of {contents}", get_s, "cp, sha256sum", copy_s + hash_s),
    ]


def artifact_files(harness: Harness, count: int) -> list[Result]:
    _write_source(count)
    return _store_and_get(harness, f"{count:,} files")


def artifact_bytes(harness: Harness, size_mb: int) -> list[Result]:
    with Path("source").open("wb") as file:
        for _ in range(size_mb):
            file.write(os.urandom(1_000_000))
    return _store_and_get(harness, f"{size_mb:,} MB")


def run_inputs(harness: Harness, count: int) -> list[Result]:
    """Resolve and fetch one `run:` input from each item of a tagged run."""
    Path("parts").mkdir()
    artifacts = {"part": {"path": "parts/${{ item }}", "store": True}}
    _run_s(
        harness, "lm", {"foreach": f"range({count})", "run": "echo $FFD_ITEM > parts/$FFD_ITEM", "artifacts": artifacts}
    )
    harness.ffd("set", "lm", "tag=prod")
    inputs = {f"{number}.txt": f"run:lm@prod/t[{number}]/part" for number in range(count)}
    cpu_s = _run_s(harness, "eval", {"inputs": inputs, "run": f"test -s {count - 1}.txt"})
    bare_s = shell_s(f"{COPY.format('parts')}; {HASH.format('parts')}")
    return [Result(f"{count:,} `run:` inputs", cpu_s, "cp, sha256sum", bare_s)]


CASES = (
    Case(snapshot, 5_000),
    Case(submitted_files, 3_000),
    Case(cache, 1_500),
    Case(artifact_files, 3_000),
    Case(artifact_bytes, 200),
    Case(run_inputs, 100),
)
