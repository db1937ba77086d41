"""Test `ffd artifact` after `ffd run`, without a daemon."""

import io
import os
import sys
from pathlib import Path

import pytest
from support.forked_cli import run_ffd as ffd
from support.scripts import PYTHON

from ffd.sdk.results.artifact_download import ProgressBar

pytestmark = [pytest.mark.slow, pytest.mark.process]

SWEEP = """
name: sweep
tasks:
  train:
    foreach: [a, b]
    run: echo ${{ item }} > "$FFD_ARTIFACT_model"
    artifacts: {model: {path: "$FFD_RUN_DIR/${{ item }}"}}
"""


@pytest.mark.full
def test_artifacts_are_listed_and_downloaded_without_a_daemon(home):
    assert ffd("run", "-", input=SWEEP).returncode == 0
    assert ffd("artifact", "ls", "sweep", "-o", "name").stdout == "sweep.1/train[0] model\nsweep.1/train[1] model\n"
    Path("model").write_text("mine")
    refused = ffd("artifact", "get", "sweep/train[1]", "model")
    assert refused.returncode == 7 and "--force" in refused.stderr and Path("model").read_text() == "mine"
    forced = ffd("artifact", "get", "sweep/train[1]", "model", "--force")
    assert (forced.stdout, forced.stderr) == (f"{Path.cwd() / 'model'}\n", "")
    assert Path("model").read_text() == "b\n"


@pytest.mark.full
def test_a_directory_that_items_share_is_listed_and_downloaded(home):
    source = """
name: parts
tasks:
  t:
    foreach: [a, b]
    max_parallel: 1
    run: mkdir -p "$FFD_ARTIFACT_all" && echo data > "$FFD_ARTIFACT_all/${{ item }}"
    artifacts: {all: {path: "$FFD_RUN_DIR/all/"}}
"""
    assert ffd("run", "-", input=source).returncode == 0
    assert ffd("artifact", "ls", "parts", "-o", "name").stdout == "parts.1/t[0] all\nparts.1/t[1] all\n"
    assert ffd("artifact", "get", "parts/t[1]", "all").returncode == 0
    assert sorted(os.listdir("all")) == ["a", "b"]


@pytest.mark.full
def test_get_input_verifies_an_artifact_under_its_name_in_the_sub_workflow(home):
    source = """
name: inner
tasks:
  sub:
    use:
      tasks:
        make: {run: echo one > "$FFD_ARTIFACT_m", artifacts: {m: {path: "$FFD_RUN_DIR/m"}}}
        read:
          needs: [make]
          run: echo two > "$FFD_RUN_DIR/m"; PYTHON -c 'import ffd; ffd.get_input("make.m")'
"""
    done = ffd("run", "-", input=source.replace("PYTHON", PYTHON))
    assert done.returncode == 1 and "has changed since it was registered" in done.stdout + done.stderr


@pytest.mark.full
def test_a_stored_artifact_that_lost_a_blob_is_listed_as_missing(home):
    source = """
name: kept
tasks:
  t:
    run: mkdir "$FFD_ARTIFACT_d" && echo data > "$FFD_ARTIFACT_d/file" && echo safe > "$FFD_ARTIFACT_f"
    artifacts: {d: {path: "$FFD_RUN_DIR/d", store: true}, f: {path: "$FFD_RUN_DIR/f", store: true}}
"""
    assert ffd("run", "-", input=source).returncode == 0
    (chunk,) = [path for path in Path(home).rglob("_sha256/*") if path.read_bytes() == b"data\n"]
    chunk.unlink()
    listed = ffd("artifact", "ls", "kept")
    assert [line.split()[3] for line in listed.stdout.splitlines()[1:]] == ["missing", "yes"]
    assert listed.returncode == 7 and "lacks 1 stored artifact" in listed.stderr


def test_the_progress_bar_is_drawn_and_erased_on_a_terminal(monkeypatch):
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setenv("TERM", "xterm")
    bar = ProgressBar("model")
    bar.update(1 << 30, 2 << 30)
    bar.close()
    assert terminal.getvalue() == f"\rmodel [{'=' * 12:24}] 50% 1.0GiB/2.0GiB\x1b[K\r\x1b[K"
