"""Artifacts: what is registered when a program has succeeded, by any shell, and why there may be none."""

from __future__ import annotations

import os
import shutil
import subprocess
from hashlib import sha256
from pathlib import Path
from typing import Any

import anyio.to_thread
import pytest
from runtime_worlds import A, LocalWorld, in_loop, launch_of, run

from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.artifacts import ParsedArtifacts, parse_artifacts, wrap_with_artifacts
from ffd.plugins.runtime.exit_report import parse_outputs
from ffd.testing.conformance.runtime import opened

MAKES = 'printf hello > "$FFD_ARTIFACT_m"'
HELLO = {"size": 5, "sha256": sha256(b"hello").hexdigest()}
SHELLS = [path for path in map(shutil.which, ("dash", "bash", "busybox")) if path]


def registers(folder: Path, script: str, places: dict[str, str], shell: str = "/bin/sh", **env: str) -> ParsedArtifacts:
    """What a task leaves whose command is run by this shell."""
    command = wrap_with_artifacts((*_sh(shell), "-c", script), places, idle_ms=0)
    output = folder / "output"
    env = {"PATH": os.environ["PATH"], "FFD_OUTPUT": str(output), "FFD_RANK": "0", **env}
    done = subprocess.run([*_sh(shell), *command[1:]], cwd=folder, env=env, check=False)
    found = parse_artifacts(output.read_bytes() if output.exists() else b"")
    assert (done.returncode != 0) == (found.fault != "")
    return found


def _sh(shell: str) -> tuple[str, ...]:
    return (shell, "sh") if shell.endswith("busybox") else (shell,)


@pytest.mark.parametrize("shell", SHELLS, ids=os.path.basename)
def test_any_shell_registers_files_directories_and_addresses(tmp_path: Path, shell: str) -> None:
    script = f"""{MAKES}; mkdir -p "$FFD_ARTIFACT_d/sub"; cd "$FFD_ARTIFACT_d"
        echo 1 > "a b"; echo 2 > sub/c; ln -s sub/c linked"""
    places = {"m": "./it's $NAME.bin", "d": "${HERE}/d/", "u": "s3://bucket/$NAME"}
    found = registers(tmp_path, script, places, shell, HERE=str(tmp_path), NAME="a * b")
    files = (("a b", b"1\n"), ("sub/c", b"2\n"), ("linked", b"2\n"))
    lines = sorted(f"{sha256(data).hexdigest()}  ./{name}\n" for name, data in files)
    assert found.values == {
        "m": {"uri": f"{tmp_path}/it's a * b.bin", **HELLO},
        "d": {"uri": f"{tmp_path}/d", "size": 6, "sha256": sha256("".join(lines).encode()).hexdigest()},
        "u": {"uri": "s3://bucket/$NAME"},
    }


@pytest.mark.parametrize(
    ("script", "place", "said"),
    [
        ("true", "out/m", "there is no file or directory {0}/out/m: have the task write to $FFD_ARTIFACT_m, or"),
        ("mkfifo m", "m", "there is no file or directory {0}/m"),
        ("mkdir m; ln -s . m/m", "m", "{0}/m cannot be read: the log says why"),
        (MAKES, "$NOWHERE/m", "$NOWHERE is not set where it ran: name another `path`"),
        (MAKES, "a\nb", "there is a line break in its path, behind {0}/a: name another `path`"),
    ],
)
def test_an_artifact_that_is_not_there_says_what_to_do(tmp_path: Path, script: str, place: str, said: str) -> None:
    found = registers(tmp_path, script, {"m": place})
    assert found.fault.startswith(f"artifact m: {said.format(tmp_path)}") and not found.values


def test_without_a_program_for_it_there_is_no_checksum_and_a_warning(tmp_path: Path) -> None:
    for tool in ("find", "sort", "ls", "sh"):
        (tmp_path / tool).symlink_to(str(shutil.which(tool)))
    found = registers(tmp_path, MAKES, {"m": "m"}, PATH=str(tmp_path))
    assert found.values == {"m": {"uri": f"{tmp_path}/m", "size": 5}}
    assert found.warning == "artifact m has no checksum: there is neither sha256sum nor shasum where it ran"


@pytest.mark.parametrize("shell", SHELLS, ids=os.path.basename)
def test_a_slow_checksum_is_no_silence(tmp_path: Path, shell: str) -> None:
    """Which `timeout.idle` would end."""
    log = tmp_path / "log"
    slow = tmp_path / "sha256sum"
    said = "the checksum of artifact m is still being made"
    waits = f'until grep -q "{said}" "{log}"; do sleep 0.05; done'
    slow.write_text(f'#!/bin/sh\n{waits}\nexec {shutil.which("sha256sum")} "$@"\n')
    slow.chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "FFD_OUTPUT": str(tmp_path / "output"), "FFD_RANK": "0"}
    command = wrap_with_artifacts((*_sh(shell), "-c", MAKES), {"m": "m"}, idle_ms=3_000)
    with log.open("wb") as file:
        subprocess.run([*_sh(shell), *command[1:]], cwd=tmp_path, env=env, stdout=file, stderr=file, check=True)
    assert set(log.read_text().splitlines()) == {f"ffd: {said}"}
    assert parse_artifacts((tmp_path / "output").read_bytes()).values["m"]["sha256"] == HELLO["sha256"]


@pytest.mark.parametrize("shell", SHELLS, ids=os.path.basename)
def test_nothing_is_left_that_holds_a_log_open(tmp_path: Path, shell: str) -> None:
    """The next line about a checksum would be due in 20 minutes."""
    env = {"PATH": os.environ["PATH"], "FFD_OUTPUT": str(tmp_path / "output"), "FFD_RANK": "0"}
    command = wrap_with_artifacts((*_sh(shell), "-c", MAKES), {"m": "m"}, idle_ms=3_600_000)
    done = subprocess.run(
        [*_sh(shell), *command[1:]], cwd=tmp_path, env=env, capture_output=True, check=True, timeout=300
    )
    assert (done.stdout, done.stderr) == (b"", b"")


@pytest.mark.parametrize("before", [b"loss=1", b'{"loss": "1"}', b"m=2\nloss=1\n"])
def test_artifacts_stand_beside_what_the_program_wrote(before: bytes) -> None:
    added = f"\nFFD_ARTIFACT_m=5 {HELLO['sha256']} /a b\n".encode()
    artifact = ("m", {"uri": "/a b", **HELLO})
    found = parse_outputs(before + added)
    assert (found.pairs, found.fault, found.lacks) == ((artifact, ("loss", "1")), "", "")
    too_large = parse_outputs(before + added, "too large")
    assert (too_large.pairs, too_large.fault) == ((artifact,), "too large")


@in_loop
async def test_a_replica_tells_its_artifacts_with_its_exit(world: LocalWorld) -> None:
    order = launch_of(A, script=f'{MAKES}; echo loss=1 > "$FFD_OUTPUT"', env={"FFD_ARTIFACT_m": "$FFD_RUN_DIR/m"})
    exited = await run(world, order)
    path = f"{world.state_dir}/runs/{A.workflow}/run/m"
    assert (exited.exit_code, exited.outputs) == (0, (("m", {"uri": path, **HELLO}), ("loss", "1")))


@in_loop
async def test_a_program_that_fails_registers_nothing(world: LocalWorld) -> None:
    exited = await run(world, launch_of(A, script=f"{MAKES}; exit 3", env={"FFD_ARTIFACT_m": "m"}))
    assert (exited.exit_code, exited.kind, exited.outputs) == (3, "", ())


@in_loop
async def test_a_missing_artifact_fails_the_replica(world: LocalWorld) -> None:
    exited = await run(world, launch_of(A, argv=("true",), env={"FFD_ARTIFACT_m": "/nowhere/m"}))
    assert (exited.exit_code, exited.kind) == (1, "error")
    assert exited.message.startswith("artifact m: there is no file or directory /nowhere/m")


@in_loop
async def test_in_a_gang_rank_0_registers(world: LocalWorld) -> None:
    script = f'if [ "$FFD_RANK" = 0 ]; then {MAKES}; fi; test -n "$FFD_ARTIFACT_m"'
    order = launch_of(A, 3, script=script, env={"FFD_ARTIFACT_m": "$FFD_RUN_DIR/m"})
    async with opened(world) as watched:
        await watched.launch(order)
        exits: list[ReplicaExited] = await watched.exits(A, 3)
    names: list[list[Any]] = [[name for name, _ in exited.outputs] for exited in exits]
    assert ([exited.exit_code for exited in exits], names) == ([0, 0, 0], [["m"], [], []])


@in_loop
async def test_a_stop_reaches_the_program_and_nothing_is_registered(world: LocalWorld) -> None:
    script = f"{MAKES}; trap 'echo noticed; exit 0' TERM; echo > started; while :; do sleep 0.05; done"
    order = launch_of(A, script=script, env={"FFD_ARTIFACT_m": "m"}, base_dir=str(world.folder))
    async with opened(world) as watched:
        os.mkfifo(world.folder / "started")
        await watched.launch(order)
        await watched.started(A)
        await _line_of(world.folder / "started")
        await watched.runtime.stop(A, 1, 60_000, "preempted")
        (exited,) = await watched.exits(A)
    assert (exited.signal, exited.outputs) == (15, ())


async def _line_of(pipe: Path) -> None:
    """Wait until somebody writes to it."""
    await anyio.to_thread.run_sync(pipe.read_text)
