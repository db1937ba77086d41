"""The copies of ffd from which Slurm's workers run. `test_upgrade_on_slurm` tests them on a real Slurm."""

import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from pathlib import Path
from types import SimpleNamespace

import grimp
import pytest

import ffd
from ffd.host import sdk_files
from ffd.plugins.runtime.slurm import layout, worker_copies
from ffd.plugins.runtime.slurm.worker_copies import GUARD_MODULE, WorkerCopies

# It prints the files that a worker uses, other than those of Python itself.
USED_FILES = """
import sys, sysconfig
import anyio._backends._asyncio, ffd.plugins.runtime.slurm.worker
from ffd.plugins.runtime.local.sdk_copy import SdkCopy
from ffd.plugins.support import py_spy, python_envs
SdkCopy()
files = [getattr(module, "__file__", None) for module in list(sys.modules.values())]
files += [sys.executable, python_envs.uv_program(), py_spy.installed_path()]
print(*(file for file in files if file and file.startswith(sys.prefix) or "-packages" in str(file)), sep="\\n")
"""


@pytest.fixture
def installation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide a small installation of ffd, without dependencies, whose guard prints its version."""
    package = tmp_path / "site/ffd"
    guard = package.parent / f"{GUARD_MODULE.replace('.', '/')}.py"
    guard.parent.mkdir(parents=True)
    guard.write_text("import ffd; print(ffd.VERSION)")
    (package / "__init__.py").write_text("VERSION = 1")
    monkeypatch.setattr(ffd, "__file__", str(package / "__init__.py"))
    monkeypatch.setattr(worker_copies, "DISTRIBUTIONS", ())
    return package


@pytest.fixture
def store_dir(tmp_path: Path) -> Path:
    directory = tmp_path / "the user's: $dir"
    directory.mkdir()
    return directory


def version_of_next_job(store_dir: Path) -> str:
    script = f'. "$0" && "${{{layout.GUARD_VARIABLE}[@]}}"'
    return subprocess.check_output(["bash", "-c", script, store_dir / layout.GUARD], text=True).strip()


def names_of_copies(store_dir: Path) -> list[str]:
    return os.listdir(store_dir / layout.COPIES)


@pytest.mark.slow
def test_a_worker_uses_no_file_of_the_installation(store_dir: Path) -> None:
    python, *options, _, _ = WorkerCopies(str(store_dir)).install()
    env = os.environ | {"PYTHONPATH": str(Path(ffd.__file__).parents[1])}
    files = subprocess.check_output([python, *options, "-c", USED_FILES], env=env, text=True).splitlines()
    assert {"worker.py", "_asyncio.py", "uv", "py-spy"} <= {os.path.basename(file) for file in files}
    assert [file for file in files if not file.startswith(str(store_dir))] == []


@pytest.mark.slow
def test_a_copy_has_all_that_a_worker_can_import_later() -> None:
    graph = grimp.build_graph("ffd", include_external_packages=True, exclude_type_checking_imports=True, cache_dir=None)
    modules = graph.find_upstream_modules(GUARD_MODULE)
    parts = {module.split(".")[1] for module in modules if module.startswith("ffd.")}
    assert parts <= {part.removesuffix(".py") for part in worker_copies.PARTS}
    packages = modules & metadata.packages_distributions().keys()
    assert "msgspec" in packages
    only_for_daemon = {"cel_expr_python", "cryptography", "numpy"}  # for expressions, the workers' key and placement
    assert packages - only_for_daemon <= {"ffd", *worker_copies.DISTRIBUTIONS}


@pytest.mark.safety
def test_an_upgrade_leaves_the_earlier_copy_until_it_is_removed(installation: Path, store_dir: Path) -> None:
    old_command = WorkerCopies(str(store_dir)).install()
    (installation / "__init__.py").write_text("VERSION = 22")
    assert version_of_next_job(store_dir) == "1"

    copies = WorkerCopies(str(store_dir))
    copies.install()
    shutil.rmtree(installation)
    assert version_of_next_job(store_dir) == "22"
    assert subprocess.check_output(old_command) == b"1\n"

    copies.remove_earlier()
    assert len(names_of_copies(store_dir)) == 1
    assert version_of_next_job(store_dir) == "22"


@pytest.mark.safety
def test_a_deposed_daemon_deletes_no_copy_of_its_successor(installation: Path, store_dir: Path) -> None:
    source = installation / "__init__.py"
    WorkerCopies(str(store_dir)).install()
    source.rename(installation / "kept")
    source.write_text("VERSION = 22")
    deposed = WorkerCopies(str(store_dir))
    deposed.install()
    (installation / "kept").replace(source)  # a rollback
    WorkerCopies(str(store_dir)).install()

    deposed.remove_earlier()
    assert len(names_of_copies(store_dir)) == 2
    assert version_of_next_job(store_dir) == "1"


def test_daemons_of_one_installation_share_a_copy(installation: Path, store_dir: Path) -> None:
    with ThreadPoolExecutor(8) as pool:
        commands = set(pool.map(lambda _: WorkerCopies(str(store_dir)).install(), range(8)))
    assert len(commands) == len(names_of_copies(store_dir)) == 1
    assert (store_dir / layout.COPIES).stat().st_mode & 0o077 == 0
    assert (store_dir / layout.GUARD).stat().st_mode & 0o077 == 0
    assert version_of_next_job(store_dir) == "1"


def test_a_damaged_or_deleted_copy_is_written_again(installation: Path, store_dir: Path) -> None:
    WorkerCopies(str(store_dir)).install()
    next(store_dir.rglob("guard.py")).write_text("")
    next(store_dir.rglob("__init__.py")).unlink()
    copies = WorkerCopies(str(store_dir))
    copies.install()
    assert version_of_next_job(store_dir) == "1"

    shutil.rmtree(store_dir / layout.COPIES)
    copies.install()
    assert version_of_next_job(store_dir) == "1"


@pytest.mark.safety
def test_an_upgrade_during_the_copy_does_not_mix_versions(
    installation: Path, store_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def list_and_upgrade(files: dict[str, bytes]) -> str:
        (installation / "__init__.py").write_text("VERSION = 22")
        return "digest"

    copies = WorkerCopies(str(store_dir))
    with monkeypatch.context() as patch, pytest.raises(OSError, match="changed while it was being copied"):
        patch.setattr(sdk_files, "content_digest", list_and_upgrade)
        copies.install()
    assert not [path for path in store_dir.rglob("*") if path.is_file()]
    copies.install()
    assert version_of_next_job(store_dir) == "22"


def test_a_package_of_the_system_is_used_in_place(
    installation: Path, store_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    info = tmp_path / "system/library-1.dist-info"  # without a list of files, as on Debian
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Name: library\nVersion: 1\n")
    (info.parent / "library.py").write_text("VERSION = 7")
    (installation / "__init__.py").write_text("from library import VERSION")
    monkeypatch.syspath_prepend(info.parent)
    monkeypatch.setattr(worker_copies, "DISTRIBUTIONS", ("library",))
    WorkerCopies(str(store_dir)).install()
    assert version_of_next_job(store_dir) == "7"


@pytest.mark.parametrize("case", ["single executable", "noexec"])
def test_workers_run_from_the_installation(store_dir: Path, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    if case == "noexec":
        monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_flag=os.ST_NOEXEC))
    else:
        monkeypatch.setattr(worker_copies, "bundle_dir", lambda: sys.prefix)
    assert WorkerCopies(str(store_dir)).install()[0] == sys.executable
    assert names_of_copies(store_dir) == []
