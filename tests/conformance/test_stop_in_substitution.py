"""After a stop by the supervisor or a pod's hook, no command starts with a cut-off `$(...)`."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from support.conformance.shells import old_bash
from support.e2e.grace_scenario import AS_MAIN_PROCESS
from support.waiting import TIMEOUT_S, eventually

from ffd.plugins.runtime.kubernetes.manifest.sidecar import START
from ffd.plugins.runtime.kubernetes.manifest.stop_hook import HOOK_FILES
from ffd.plugins.runtime.launch import SHELL_WAITS, with_stop_traps
from ffd.plugins.runtime.local import stops
from ffd.plugins.support.cut_off_arguments import has_unsafe_rm
from ffd.portable.process_tree import POD_STOP_FILE, SCRIPT_ENDED, read_processes
from ffd.runner.sidecar.spool import SpoolReader

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

# While it saves, this program prints more than a pipe holds.
TRAIN = """
trap 'sleep 0.05; printf "%70000s" . && echo saved >>events; exit' TERM
echo >&2
while :; do sleep 0.05; done
"""
# This program is held inside its `echo >&2`, where its output is at a spare descriptor, until the file `seen` exists.
HELD_TRAIN = """
trap 'echo saved >>events; exit' TERM
{ echo; until [ -e seen ]; do :; done; } >&2
while :; do sleep 0.05; done
"""
DELAY_S = 0.2
# A stand-in for one of ffd's wrappers. It outlasts the signal, and prints no message about it.
PARENT = 'trap : TERM ALRM; exec 9>&2 2>/dev/null; (exec "$@" 2>&9 9>&-); exit'
WRITES_TABLE = 'exec 4>&2; { echo row; echo "row,$(sh train 2>&4)"; } >table 2>&1'
Stopper = Callable[[str], tuple[int, list[str]]]


def hook_for(main_pid: int) -> str:
    """Return a stop hook that sees only `main_pid` and its descendants, as in a container."""
    hook = HOOK_FILES["stop-substitution.sh"]
    before, after = hook.replace(POD_STOP_FILE, "stopping").split("/proc/[0-9]*")
    return before + " ".join(f"/proc/{pid}" for pid in (main_pid, *stops.descendants(main_pid))) + after


@pytest.fixture(params=["bash", "sh"])
def shell(request: pytest.FixtureRequest) -> str:
    return shutil.which(request.param)


@pytest.fixture(params=["supervisor", "hook"])
def stop(request: pytest.FixtureRequest, shell: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Stopper:
    """Return a function that runs and stops a script, and returns its status, as a shell reports it, and its events."""
    monkeypatch.setattr(stops, "COMMAND_START_S", 0)
    monkeypatch.chdir(tmp_path)
    Path("train").write_text(TRAIN)

    def send(pid: int) -> None:
        if request.param == "supervisor":
            sender = stops.Stops(list)
            sender.send(pid, signal.SIGTERM)
            eventually(sender.substitutions.drain, lambda _: not sender.needs_polling())
            return
        hook = hook_for(pid)
        if Path("train").read_text() == HELD_TRAIN:
            loop = 'for end in "/proc/$2/fd/"*; do '
            assert loop in hook
            hook = hook.replace(loop, f"{loop}case $end in /proc/$1/*) ;; */1?) : >seen; sleep {DELAY_S};; esac; ")
        subprocess.run([shell, "-c", hook], timeout=TIMEOUT_S, check=True)

    def run(script: str) -> tuple[int, list[str]]:
        command = [*AS_MAIN_PROCESS, "sh", "-c", PARENT, "sh", shell, "-euc", with_stop_traps(script)]
        with (
            open("log", "ab") as log,
            subprocess.Popen(command, stdout=log, stderr=subprocess.PIPE, start_new_session=True) as main,
        ):
            try:
                main.stderr.readline()
                send(main.pid)
                return main.wait(TIMEOUT_S), Path("events").read_text().split()
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(main.pid, signal.SIGKILL)

    return run


@pytest.mark.parametrize(
    "script",
    [
        'rm -r out/ "$(sh train)"',
        'sleep 600 & clean() { rm -r "out/`sh train; echo old`"; }; clean',
        "x=$(sh train); rm -r out",
    ],
)
def test_the_substitution_saves_and_its_command_never_starts(stop: Stopper, shell: str, script: str) -> None:
    Path("out").mkdir()
    status, events = stop(script)
    assert Path("out").exists() and events == ["saved"]
    assert status == 128 + (signal.SIGTERM if Path(shell).resolve().name == "bash" else signal.SIGALRM)


def test_a_script_ends_even_if_nothing_reads_its_errors(stop: Stopper) -> None:
    script = "exec 4>&2; { sleep 600 <&- & echo $! >pid; } | :; exec 2>/proc/$(cat pid)/fd/1; x=$(sh train 2>&4)"
    assert stop(script)[1] == ["saved"]


@pytest.mark.parametrize("stop", ["hook"], indirect=True)
def test_the_notice_goes_to_the_containers_log_and_not_into_a_result(stop: Stopper) -> None:
    assert stop(WRITES_TABLE)[1] == ["saved"]
    assert SCRIPT_ENDED in Path("log").read_text() and SCRIPT_ENDED not in Path("table").read_text()


@pytest.mark.parametrize("wrapper", [(), ("sh", "-c", PARENT, "sh")], ids=["alone", "wrapped"])
def test_the_notice_reaches_the_sidecar(
    shell: str, wrapper: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("train").write_text(TRAIN)
    Path("spool").mkdir()
    relay = [sys.executable, "-c", START % "relay", "spool", "8000"]
    command = [*relay, *wrapper, shell, "-euc", with_stop_traps(WRITES_TABLE)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as main:
        try:
            main.stdout.readline()
            subprocess.run([shell, "-c", hook_for(main.pid)], timeout=TIMEOUT_S, check=True)
            main.wait(TIMEOUT_S)
        finally:
            for process in read_processes([main.pid, *stops.descendants(main.pid)]):
                process.send(signal.SIGKILL)
    assert SCRIPT_ENDED.encode() in SpoolReader("spool").read(0, 8000)[1]
    assert SCRIPT_ENDED not in Path("table").read_text()


def test_a_sourced_trap_starts_no_cut_off_rm(stop: Stopper) -> None:
    script = "printf 'trap : %s' TERM >lib; . ./lib; rm() { echo removed >>events; }; exec 3>&2; rm -r out/$(sh train)"
    assert stop(script)[1] == ["saved"]


@pytest.mark.safety
def test_a_substitution_that_moves_its_output_during_the_stop_starts_no_cut_off_rm(
    stop: Stopper, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Let the program end its redirection between the stop's looks at descriptor 1 and at the spare one."""
    lstat = os.lstat

    def delayed_lstat(path: str) -> os.stat_result:
        spare = re.fullmatch(r"(/proc/\d+)/fd/1\d", str(path))
        if spare and Path(spare[1], "cmdline").read_text() == "sh\0train\0":
            Path("seen").touch()
            time.sleep(DELAY_S)
        return lstat(path)

    Path("train").write_text(HELD_TRAIN)
    script = "printf 'trap : %s' TERM >lib; . ./lib; rm() { echo removed >>events; }; exec 3>&2; rm -r out/$(sh train)"
    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", delayed_lstat)
        events = stop(script)[1]
    assert events == ["saved"] and Path("seen").exists()


def test_a_sourced_trap_starts_no_cut_off_rm_in_another_shell(stop: Stopper) -> None:
    script = 'printf "trap : %s" TERM >lib; . ./lib; sh -c "echo started >>events; rm -r out/$(sh train)"'
    assert stop(script)[1] == ["saved"]


def test_a_shell_that_exports_everything_exports_no_trap_function() -> None:
    script = with_stop_traps("trap : INT; echo $(bash -c 'type -t trap')")
    assert subprocess.check_output(["bash", "-ac", script]) == b"builtin\n"


def test_a_finished_substitution_changes_no_stop(stop: Stopper) -> None:
    assert stop("exec 3>&2; sh train $(echo 1); echo next >>events") == (128 + signal.SIGTERM, ["saved"])


def test_a_script_with_its_own_trap_continues(stop: Stopper) -> None:
    script = "trap 'echo trap >>events' TERM; x=$(exec sh train) || :; echo ${#x} >>events; exit 3"
    assert stop(script) == (3, ["saved", "trap", "70000"])


@pytest.mark.parametrize("shell", ["bash"])
@pytest.mark.parametrize(
    ("script", "events"),
    [
        ("while read -r _ <&3; do sh train $(echo 1); done 3< <(echo; sleep 600)", ["saved"]),
        ("""name=TERM; trap 'echo trap >>events' "$name"; x=$(sh train)""", ["saved", "trap"]),
    ],
)
def test_bash_acts_only_after_the_save(stop: Stopper, script: str, events: list[str]) -> None:
    assert stop(script)[1] == events


@pytest.mark.parametrize(
    ("line", "is_own"),
    [
        ("trap save EXIT INT SIGTERM", True),
        ("trap -- 'a\nb' 2 15", True),
        (r'trap "echo \"a\"" term', True),
        ("trap 'kill -TERM 0' EXIT\nsleep 15", False),
        ("a | (trap '' TERM; b)", False),
        ("sh -c 'trap save TERM; a'  # trap save TERM", False),
        ("cat <<E\nit's\nE\ncd 'a'; trap 'save' TERM", True),
    ],
)
def test_only_a_trap_for_the_stop_turns_the_guard_off(line: str, is_own: bool) -> None:
    script = f"{line}\necho $(date)"
    assert (with_stop_traps(script) == SHELL_WAITS + script) == is_own


@pytest.mark.parametrize("shell", ["bash", "sh", pytest.param("bash4", marks=[pytest.mark.full, pytest.mark.server])])
@pytest.mark.parametrize(
    "script",
    [
        "trap 'echo $? $LINENO' EXIT; exit 3",
        "trap 'echo $? $LINENO' ERR\nfalse",
        "trap 'echo error' ERR; trap -p ERR; trap - ERR; false",
        "f() { trap 'echo \"left $1\"' RETURN; echo inside; }; f a; echo outside; trap -p RETURN",
        "f() { trap -- 'echo left' return EXIT; echo inside; }; set -T; f; f",
        "trap 'echo $BASH_COMMAND >>log' DEBUG; true; trap - DEBUG; cat log; rm log",
        "trap 'echo a' INT; old=$(trap -p INT); trap - INT; eval \"$old\"; trap -p INT; trap >/dev/null",
        "(trap 'echo inner' EXIT; /bin/echo a); x=$(trap 'echo b' EXIT); echo $x",
        "trap : NONE || echo $?; trap : NONE; echo next",
        "trap 'trap - EXIT; exit' EXIT; false",
        "IFS=-:; set -a; trap '' HUP; trap -p HUP; env | grep -c -e _ffd_mark= -e FUNC_trap",
        "s=TERM; trap 'echo urgent' URG; trap : $s; kill -URG $$",
        'trap : INT; f() { echo a; }; sh -c "$(declare -f); f"',
        'trap : INT; f() { echo a; }; sh -c "$(declare -f 2>/dev/null); f"',
        "trap : INT; f() { echo a; }; { declare -f && echo f; } | sh",
        ". ./lists.sh",
        "cd .; source 'lists.sh' a; . ./missing.sh",
        "trap : INT; f() { echo a; }; export -f $(compgen -A function); bash --posix -c f",
        "set -o posix; trap 'echo bye' 0",
    ],
)
def test_the_watch_for_traps_changes_no_trap(shell: str, script: str, tmp_path: Path) -> None:
    program = old_bash() if shell == "bash4" else shell
    (tmp_path / "lists.sh").write_text('f() { echo a; }\nsh -c "$(declare\t-f); f"\n')
    plain, watched = (
        subprocess.run([program, "-euc", text], capture_output=True, cwd=tmp_path)
        for text in (script, with_stop_traps(f"x=$(echo); {script}"))
    )
    assert (watched.returncode, watched.stdout) == (plain.returncode, plain.stdout)


@pytest.mark.parametrize(
    ("line", "is_marked"),
    [
        ("trap save int sigterm", False),
        ("trap '' 15", False),
        ("trap err EXIT; trap save TERM", False),
        ("trap save ERR TERM", False),
        ("trap term EXIT INT", True),
        ("trap -p TERM", True),
        ("(trap save TERM)", True),
        ('old=$(trap -p TERM); trap save TERM; eval "$old"', True),
    ],
)
def test_a_sourced_trap_turns_the_guard_off_while_it_is_set(line: str, is_marked: bool) -> None:
    script = with_stop_traps('. /dev/stdin; echo "$(trap -p URG)"')
    done = subprocess.run(["bash", "-euc", script], input=line, capture_output=True, text=True)
    assert ("SIGURG" in done.stdout) == is_marked


@pytest.mark.parametrize(
    "line",
    [
        "rm -r out/$(slow)",
        'if a; then /bin/rm -r "out/`slow`"; fi',
        'old=$(slow); rm -r "out/${old:?}"',
        "rm part$((n + 1)); echo $(date)",
        "confirm $(date)  # rm $(slow)",
    ],
)
def test_an_rm_in_a_sourced_file_overrules_its_trap_like_one_in_the_script(line: str, tmp_path: Path) -> None:
    (tmp_path / "lib.sh").write_text(f"trap 'exit 143' TERM\nclean() {{\n{line}\n}}\n")
    script = with_stop_traps('. ./lib.sh; echo "$(trap -p URG)"')
    done = subprocess.run(["bash", "-euc", script], capture_output=True, text=True, cwd=tmp_path, check=True)
    assert ("SIGURG" in done.stdout) == has_unsafe_rm(line)


@pytest.mark.parametrize(
    ("line", "is_searched"),
    [
        ("source FILE", True),
        ("a && . 'FILE'", True),
        ("if a; then source FILE; fi", True),
        ("for i in 1; do\n  . FILE\ndone", True),
        ("detect --source FILE", False),
        ("jq . FILE", False),
        ("cp source FILE", False),
    ],
)
def test_only_a_sourced_file_is_read_before_the_start(line: str, is_searched: bool) -> None:
    script = f"x=$(echo)\n{line}"
    assert ("FILE" in with_stop_traps(script).removesuffix(script)) == is_searched


@pytest.mark.parametrize("ending", ["true", "exit 3", "false", "echo $unset", "if", "./missing", "kill -USR1 $$"])
def test_the_guard_changes_no_status_or_line_number(shell: str, ending: str) -> None:
    script = f"x=$(echo)\n{ending}"
    plain, guarded = (
        subprocess.run([shell, "-euc", text], capture_output=True) for text in (script, with_stop_traps(script))
    )
    assert (guarded.returncode, guarded.stderr) == (plain.returncode, plain.stderr)
