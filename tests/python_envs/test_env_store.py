"""Share environments between real processes: one build, no half-built environment, and eviction."""

import multiprocessing
import os
import signal
import subprocess
from pathlib import Path

import pytest

from ffd.runner.python_env.env_store import EnvStore

FORK = multiprocessing.get_context("fork")
ENV_BYTES = 1_000

pytestmark = [
    pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning"),
    pytest.mark.slow,
    pytest.mark.process,
]


def build(path: str, lock: int) -> None:
    Path(path, "bin").mkdir(parents=True)
    Path(path, "bin/python").write_bytes(bytes(ENV_BYTES))
    with open(Path(path).parents[1] / "builds", "a") as log:
        log.write(f"{os.path.basename(path)}\n")


def store(home: Path, limit_bytes: int = 1 << 30) -> EnvStore:
    return EnvStore(str(home / "envs"), limit_bytes, is_durable=False)


def start(target):
    process = FORK.Process(target=target, daemon=True)
    process.start()
    return process


def use(home: Path, key: str, limit_bytes: int = 1 << 30) -> None:
    """Use an environment in a process that then exits, as a task does."""
    process = start(lambda: store(home, limit_bytes).use(key, build, lambda: None))
    process.join()
    assert process.exitcode == 0


def names(home: Path) -> set[str]:
    return {path.name.partition(".")[0] for path in (home / "envs").iterdir()}


@pytest.mark.full
def test_fifty_simultaneous_tasks_cause_one_build(tmp_path: Path) -> None:
    waiting = FORK.Semaphore(0)

    def build_when_all_wait(path: str, lock: int) -> None:
        assert all(waiting.acquire(timeout=120) for _ in range(49))
        build(path, lock)

    def task() -> None:
        assert Path(store(tmp_path).use("a", build_when_all_wait, waiting.release), "bin/python").exists()

    processes = [start(task) for _ in range(50)]
    for process in processes:
        process.join()
    assert {process.exitcode for process in processes} == {0}
    assert (tmp_path / "builds").read_text() == "a\n"


def test_a_killed_build_is_never_used_and_its_installer_finishes_before_the_next_build(tmp_path: Path) -> None:
    reader, writer = os.pipe()

    def die_halfway(path: str, lock: int) -> None:
        build(path, lock)
        subprocess.Popen(["sh", "-c", 'read line; touch "$0/stale"', path], stdin=reader, pass_fds=[lock])
        os.kill(os.getpid(), signal.SIGKILL)

    assert os.waitpid(start(lambda: store(tmp_path).use("a", die_halfway, lambda: None)).pid, 0)[1] == signal.SIGKILL
    start(lambda: store(tmp_path).use("a", build, lambda: os.write(writer, b"\n"))).join()
    os.close(reader)
    os.close(writer)
    assert (tmp_path / "builds").read_text() == "a\na\n"
    assert os.listdir(tmp_path / "envs/a") == ["bin"]


def test_a_failed_build_leaves_nothing_and_a_lost_interpreter_causes_a_rebuild(tmp_path: Path) -> None:
    def fail(path: str, lock: int) -> None:
        build(path, lock)
        raise SystemExit(3)

    start(lambda: store(tmp_path).use("failed", fail, lambda: None)).join()
    use(tmp_path, "a")
    assert names(tmp_path) == {"a"}
    (tmp_path / "envs/a/bin/python").unlink()
    use(tmp_path, "a")
    assert (tmp_path / "builds").read_text().split() == ["failed", "a", "a"]


def test_the_least_recently_used_is_evicted_unless_it_is_in_use(tmp_path: Path) -> None:
    started, finish = FORK.Event(), FORK.Event()
    running = start(lambda: (store(tmp_path).use("busy", build, lambda: None), started.set(), finish.wait(120)))
    assert started.wait(120)
    for age, key in enumerate(("busy", "reused", "old"), start=1):
        use(tmp_path, key)
        os.utime(tmp_path / f"envs/{key}.complete", (age, age))
    use(tmp_path, "reused")
    use(tmp_path, "new", 3 * ENV_BYTES)
    assert names(tmp_path) == {"busy", "reused", "new"}
    finish.set()
    running.join()
    use(tmp_path, "large", 1)
    assert names(tmp_path) == {"large"}


def test_a_large_cache_is_evicted_before_any_environment(tmp_path: Path) -> None:
    use(tmp_path, "a")
    shared = store(tmp_path, 2 * ENV_BYTES)
    with shared.cache("p") as cache:
        os.mkdir(cache)
        Path(cache, "wheel").write_bytes(bytes(3 * ENV_BYTES // 2))
        shared.evict()
        assert names(tmp_path) == {"a", "cache-p"}
    shared.evict()
    assert names(tmp_path) == {"a"}


def test_a_file_system_without_locks_is_named(tmp_path, monkeypatch):
    def refuse(descriptor, operation):
        raise OSError(524, "Unknown error 524")

    monkeypatch.setattr("fcntl.flock", refuse)
    with pytest.raises(OSError, match="does not support locks"):
        EnvStore(str(tmp_path), 1).use("a", lambda path, lock: None, lambda: None)
