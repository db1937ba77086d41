"""Measure how quickly `ffd lint` rejects small files that would expand beyond a limit, and its peak memory use.

The baseline is `ffd lint` on a valid workflow with one task. The daemon uses the same compiler.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from bench.table import show

TARGET_S, TARGET_MB = 2.0, 200
TRUE = {"run": "true"}


def tasks(count: int, task: dict[str, Any]) -> dict[str, Any]:
    return {f"t{index}": task for index in range(count)}


def cases() -> dict[str, tuple[str, list[Any]]]:
    """Return the limit that each case exceeds, and its files. File N uses file N + 1, which is named `N+1.yaml`."""
    script = {"params": {"gpus": 0}, "defaults": {"resources": {"gpus": "${{ params.gpus }}"}}}
    script["tasks"] = {"t": {"run": 'echo "${{ params.gpus }}" $(date);' * 6_000}}
    sweep = {"use": "1.yaml", "foreach": "range(1000)"}
    output = "${{ [" + "1, " * 1_200 + "1][tasks.a.outputs.x] }}"
    return {
        "7 levels of 10 uses each": (
            "uses_count",
            [*({"tasks": tasks(10, {"use": f"{level}.yaml"})} for level in range(1, 8)), {"tasks": {"t": TRUE}}],
        ),
        "100 copies of 100 copies": (
            "uses_count",
            [
                *({"tasks": {"t": {"use": f"{n}.yaml", "foreach": "range(100)"}}} for n in (1, 2)),
                {"tasks": {"t": TRUE}},
            ],
        ),
        "100 KB of defaults, 10,200 tasks": (
            "expanded_bytes",
            [{"defaults": {"files": {"vocab.txt": "x" * 100_000}}, "tasks": tasks(10_200, TRUE)}],
        ),
        "1 MB of defaults, 1,100 tasks": (
            "expanded_bytes",
            [{"defaults": {"files": {"vocab.txt": "x" * 1_000_000}}, "tasks": tasks(1_100, TRUE)}],
        ),
        "an alias of 1 MB in 1,100 tasks": (
            "expanded_bytes",
            [f"tasks:\n t: &t {{run: {'x' * 1_000_000}}}\n" + "".join(f" t{index}: *t\n" for index in range(1_100))],
        ),
        "a script of 200 KB in 1,000 copies": ("expanded_bytes", [{"tasks": {"t": sweep}}, script]),
        "a param of 100 KB in 2,000 images": (
            "expanded_bytes",
            [{"params": {"x": "x" * 100_000}, "tasks": tasks(2_000, {**TRUE, "image": "${{ params.x }}"})}],
        ),
        "a run-time argument of 4 KB, read 100,000 times": (
            "expanded_bytes",
            [
                {"tasks": {"a": {**TRUE, "outputs": {"x": "int"}}, "t": {**sweep, "with": {"x": output}}}},
                {"params": {"x": 0}, "tasks": {"t": {"command": ["${{ params.x }}"] * 100}}},
            ],
        ),
        "20,000 values passed to 1,000 copies": (
            "param_bytes",
            [{"tasks": {"t": {**sweep, "with": {"x": [0] * 20_000}}}}, {"params": {"x": []}, "tasks": {"t": TRUE}}],
        ),
        "200 tasks that wait for 19,000 each": (
            "edges_count",
            [{"tasks": {"a": sweep, **tasks(200, {**TRUE, "needs": {"a": "done"}})}}, {"tasks": tasks(19, TRUE)}],
        ),
    }


def lint(files: list[Any]) -> tuple[str, float, float]:
    """Run `ffd lint` on the first file. Return its output, CPU time in seconds and peak memory in MB."""
    with tempfile.TemporaryDirectory() as directory:
        for number, content in enumerate(files):
            Path(directory, f"{number}.yaml").write_text(content if isinstance(content, str) else json.dumps(content))
        command = [sys.executable, "-m", "ffd.cli.main", "lint", f"{directory}/0.yaml"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            assert process.stdout is not None
            errors = process.stdout.read()
            usage = os.wait4(process.pid, 0)[2]
    return errors, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def main() -> None:
    _, cpu_s, peak_mb = lint([{"tasks": {"t": TRUE}}])
    rows = [("baseline: one valid task", f"{cpu_s:.2f} s, {peak_mb:.0f} MB", "")]
    for name, (limit, files) in cases().items():
        errors, cpu_s, peak_mb = lint(files)
        assert f"(limit {limit})" in errors, errors
        outcome = "meets target" if cpu_s <= TARGET_S and peak_mb <= TARGET_MB else "MISSED"
        rows.append((name, f"{cpu_s:.2f} s, {peak_mb:.0f} MB", f"{outcome} (<= {TARGET_S:g} s, <= {TARGET_MB} MB)"))
    show(rows)
