"""A failure's cause is the program's error, whatever its launcher prints afterwards.

`launcher_logs` has the output of PyTorch 2.13, Accelerate 1.16, Lightning 2.6, Open MPI 5.0 and Ray 2.61 on CPUs, with
neutral paths and host names. Except in two of them, the program raised an exception with the text of an ECC error.
"""

import random
from pathlib import Path

import pytest

from ffd.core import events as ev
from ffd.core.causes.program_error import error_line, excerpt, explains, uncaught_exception
from ffd.core.model import AttemptId, Cause, Node
from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.exit_report import Exit, exit_report
from ffd.testing.builders import from_yaml, submit
from ffd.testing.cluster import Behaviour, Cluster

ECC, BUG = "RuntimeError: CUDA error: uncorrectable ECC error encountered", "KeyError: 'lr'"
LOST_PEER = "RuntimeError: [pair.cc:553] Connection closed by peer"
LOGS = {path.stem: path.read_bytes().decode() for path in sorted(Path(__file__).with_name("launcher_logs").iterdir())}
WITH_ECC = [name for name, log in LOGS.items() if ECC in log]
ATTEMPT = AttemptId(1, "t", 0, 1)
STEP = "step 7 loss 0.5\n"


def traceback(error: str, prefix: str = "", function: str = "<module>") -> str:
    frames = [
        f'  File "train.py", line 3, in {function}',
        "    main()",
        *['  File "a.py", line 1, in f', "    f()"] * 15,
    ]
    return "".join(f"{prefix}{line}\n" for line in ("Traceback (most recent call last):", *frames, error))


def cause_of(*logs: str) -> Cause:
    """Return the cause for a gang whose replicas exit with these logs, in this order."""
    world = Cluster((Node("n1", "H100", 2),), lambda attempt, rank: Behaviour(run_ms=10**9))
    world.send(submit(from_yaml(f"tasks:\n  t: {{gang: {len(logs)}, resources: {{gpus: 1}}, run: x}}")))
    world.run(1_000)
    for rank, log in enumerate(logs):
        world.send(ReplicaExited(ATTEMPT, rank, 1, tail=excerpt(log.encode(), 4096), at_ms=900 + rank))
    return world.of(ev.AttemptEnded)[0].cause


@pytest.mark.parametrize("name", WITH_ECC)
def test_a_gpu_fault_is_found_under_each_launcher(name: str) -> None:
    cause = cause_of(STEP * 100 + LOGS[name])
    assert cause.kind == "gpu-error" and cause.message.endswith(ECC)
    assert "raise RuntimeError(ECC)" in cause.tail and "ChildFailedError" not in cause.tail


@pytest.mark.parametrize(
    "old", [f"warning: {ECC}\n", traceback(ECC), LOGS["torchrun-8"]], ids=["line", "handled", "run"]
)
@pytest.mark.parametrize("name", WITH_ECC)
def test_an_old_message_blames_no_gpu(name: str, old: str) -> None:
    cause = cause_of(old + STEP * 20 + LOGS[name].replace(ECC, BUG))
    assert (cause.kind, cause.message) == ("error", f"exit code 1: {BUG}")


NATIVE_FRAMES = "".join(f"frame #{number}: f() + 0x1 (in libtorch.so)\n" for number in range(40))
PEERS = "".join(traceback(LOST_PEER, f"[rank{rank}]: ") for rank in range(7))
RECORDED = LOGS["torchrun-8-record"]
CASES = {
    "a crashed worker": (PEERS + LOGS["torchrun-segfault"], "error", ": failed (exitcode: -11) local_rank: 1"),
    "redirected output": (RECORDED[RECORDED.index("failed (exitcode") :], "gpu-error", f": {ECC}"),
    "an unknown launcher": (traceback(BUG) + "cleaning up\n" * 90, "error", f": {BUG}"),
    "a handled exception": (traceback(ECC, function="probe") + STEP * 20, "error", ""),
    "one at the top level": (traceback(ECC) + STEP * 100, "error", ""),
    "a health check": (
        traceback(BUG) + STEP * 40 + "fallen off the bus\n" + STEP * 19,
        "gpu-error",
        ": fallen off the bus",
    ),
    "a plain line": ("fallen off the bus\n" + PEERS, "gpu-error", ": fallen off the bus"),
    "a quiet replica": (traceback("ImportError: apex") + PEERS, "error", f": {LOST_PEER}"),
    "only symptoms": (PEERS, "error", f": {LOST_PEER}"),
    "C++": (f"  what():  out of range\n{NATIVE_FRAMES}", "error", ": out of range"),
    "a wrapped exception": (traceback(BUG) + "\nDuring handling\n\n" + traceback("a.Stop: x"), "error", ": a.Stop: x"),
    "a long message": (traceback("KeyError: " + "k" * 9_000), "error", f": KeyError: {'k' * 187}..."),
}


@pytest.mark.parametrize("name", CASES)
def test_other_endings(name: str) -> None:
    log, kind, suffix = CASES[name]
    cause = cause_of(log)
    assert (cause.kind, cause.message) == (kind, f"exit code 1{suffix}")


def test_the_exit_report_has_the_last_words_of_a_program_without_an_exception(tmp_path: Path) -> None:
    (tmp_path / "log").write_text(LOGS["torchrun-exit"])
    report = exit_report((ATTEMPT, 0), Exit(1), str(tmp_path / "output"), str(tmp_path / "log"), 100, 500, 0)
    assert report.tail.splitlines()[-2] == "cannot find the data set"


@pytest.mark.parametrize("rank", [0, 1])
def test_the_replica_with_the_error_is_blamed_even_if_its_peer_exits_first(rank: int) -> None:
    logs = [traceback(BUG if each == rank else LOST_PEER) for each in range(2)]
    assert (cause_of(*logs).rank, cause_of(*logs).message) == (rank, f"exit code 1: {BUG}")


STOPPED_TORCHRUN = traceback("torch.distributed.elastic.multiprocessing.api.SignalException: Process 7 got signal: 15")
RECORDER_NOTE = "ffd: flight recorder: ranks 2, 3 waited in all_reduce 5 of process group 0 (see /tmp/trace_2)\n"


@pytest.mark.parametrize(
    ("log", "expected"), [(STOPPED_TORCHRUN, ""), (traceback(BUG), BUG), (traceback(LOST_PEER), LOST_PEER)]
)
def test_the_note_of_the_flight_recorder_can_interrupt_a_traceback_anywhere(log: str, expected: str) -> None:
    for offset in range(len(log) + 1):
        tail = excerpt(f"{STEP}{log[:offset]}{RECORDER_NOTE}{log[offset:]}".encode(), 4096)
        assert error_line(tail) == expected, offset


def test_a_stopped_torchrun_is_not_blamed_if_the_note_splits_the_name_of_its_exception() -> None:
    cause = cause_of(traceback(LOST_PEER), STOPPED_TORCHRUN.replace(".SignalExc", f".{RECORDER_NOTE}SignalExc"))
    assert (cause.rank, cause.message) == (0, f"exit code 1: {LOST_PEER}")


@pytest.mark.parametrize("seed", range(20))
def test_the_error_is_found_in_any_interleaving_of_eight_workers(seed: int) -> None:
    rng = random.Random(seed)
    workers = [traceback(LOST_PEER if rank else BUG, f"[rank{rank}]: ").splitlines(True) for rank in range(8)]
    turns = [lines for lines in workers for _ in lines]
    rng.shuffle(turns)
    assert error_line(excerpt("".join(lines.pop(0) for lines in turns).encode(), 4096)) == BUG


@pytest.mark.parametrize("seed", range(20))
def test_any_damaged_log_gives_an_excerpt_within_the_limit(seed: int) -> None:
    rng = random.Random(seed)
    lines = rng.choice(list(LOGS.values())).encode().splitlines(True)
    log = b"".join(line if rng.random() < 0.8 else rng.randbytes(rng.randrange(300)) for line in lines)
    for limit_bytes in (0, 1, 100, 4096):
        tail = excerpt(log, limit_bytes)
        assert len(tail.encode()) <= limit_bytes and error_line(tail).isprintable()


@pytest.mark.parametrize("symptom", ["connection closed by peer", "Connection Reset By Peer"])
def test_a_lost_peer_is_a_symptom_in_any_letter_case(symptom):
    assert explains('Traceback (most recent call last):\n  File "t.py", line 1\nRuntimeError: bad batch', symptom)


IGNORED = "Exception ignored in: <function _MultiProcessingDataLoaderIter.__del__ at 0x7f>\n"
HYDRA = "\nSet the environment variable HYDRA_FULL_ERROR=1 for a complete stack trace.\n"
SUCCESSES = {
    "a pipe": (traceback(BUG), BUG),
    "a last command": (traceback(BUG) + "done\n", BUG),
    "an assertion": (traceback("AssertionError"), "AssertionError"),
    "a syntax error": ('  File "train.py", line 1\n    (\n    ^\nSyntaxError: x\n', "SyntaxError: x"),
    "Hydra": (traceback(BUG, function="main") + HYDRA, BUG),
    "a destructor after a crash": (traceback(BUG) + IGNORED + traceback(ECC, function="__del__"), BUG),
    "a destructor": (IGNORED + traceback(BUG, function="__del__"), ""),
    "an ignored exception at the top level": (IGNORED + traceback(BUG), ""),
    "a thread": (traceback(BUG, function="_bootstrap_inner"), ""),
    "a handled exception": (traceback(BUG, function="main"), ""),
    "a logged exception": ("ERROR:root:no plot\n" + traceback(BUG), ""),
    "more work": (traceback(BUG) + STEP * 6, ""),
    "a closed pipe": (traceback("BrokenPipeError: [Errno 32] Broken pipe"), ""),
    **{name: (LOGS[name] + "done\n", ECC) for name in WITH_ECC if name != "ray"},
    "ray": (LOGS["ray"], "ray.exceptions.RayTaskError(RuntimeError): ray::train() (pid=5018, ip=127.0.0.1)"),
}


@pytest.mark.parametrize("name", SUCCESSES)
def test_only_an_uncaught_exception_counts_after_exit_code_0(name: str) -> None:
    log, expected = SUCCESSES[name]
    found = uncaught_exception((STEP + log).encode())
    assert (found[1] if found else "") == expected


@pytest.mark.parametrize(
    ("log", "message"),
    [
        ("job.sh: line 2:  4711 Killed                  python train.py\ndone\n", "Killed: python train.py"),
        (" 40%|##  |job.sh: line 9: 12 Segmentation fault      (core dumped) ./fit\n", "Segmentation fault: ./fit"),
        ("job.sh: line 2:  4711 Killed                  timeout -s KILL 5 probe\n", None),
        ("job.sh: line 2:  4711 Terminated              server\n", None),
        ("job.sh: line 2:  4711 Killed                  probe\n" + "step\n" * 30, None),
    ],
)
def test_bashs_report_of_a_killed_program_counts_near_the_end_of_a_log(log: str, message: str | None) -> None:
    assert uncaught_exception(log.encode()) == (message and ("<killed>", message))
