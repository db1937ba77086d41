"""Measure the CPU time of the guide's batch inference, against a hand-written loop in four processes.

Both embed 200 shards of 8 lines with the same program and model. The baseline does not import ffd, and gives each
process every fourth shard. ffd's time covers `ffd run` and all that it starts: a daemon, the process supervisor, the
wrappers and the programs. Both run at the same time, so that noise affects them alike. `batch_inference 1` runs one
round.
"""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

import numpy as np

from bench.daemon import scratch
from bench.saved_state import FFD, ROOT
from bench.table import show, verdict

sys.path.insert(0, str(ROOT / "tests"))

from support.e2e.inference_scenario import FILES, MODEL, TEXTS, install, task_env, write_project

TARGET_RATIO = 1.2
QUEUE = "ffd.work_queue(os.listdir(shards), process, durable=True, keep_going=True, skip_spare_workers=True)"
LOOP = "for shard in sorted(os.listdir(shards))[int(os.environ['WORKER']) :: 4]: process(shard)"
BY_HAND = f"""
python embedding.py split texts.txt
for worker in 0 1 2 3; do WORKER=$worker python embedding.py infer shards {MODEL} '' & done
wait
python embedding.py merge shards ''
"""
# Runs a command, waits for all of its descendants, including detached ones, and prints their CPU time.
METER = """
import contextlib, ctypes, os, subprocess, sys
PR_SET_CHILD_SUBREAPER = 36
assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
subprocess.run(sys.argv[1:], stdout=sys.stderr, check=True)
with contextlib.suppress(ChildProcessError):
    while True:
        os.wait()
print(os.times().children_user + os.times().children_system)
"""


def cpu_s(command: list[str], directory: Path, env: dict[str, str]) -> float:
    done = subprocess.run([sys.executable, "-c", METER, *command], cwd=directory, env=env, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
    return float(done.stdout)


def compare(home: Path) -> tuple[float, float]:
    """Return the CPU seconds with ffd and by hand, after checking that the results are equal."""
    env, queued, looped = task_env(install()), home / "queued", home / "looped"
    for project in (queued, looped):
        write_project(project, {"env": env, "resources": {"cpus": 0.25}}, TEXTS * 8)  # Four workers fit on one core.
    (looped / "embedding.py").write_text(FILES["embedding.py"].replace("import ffd\n", "").replace(QUEUE, LOOP))
    user = {"HOME": str(home), "XDG_RUNTIME_DIR": str(home), "PATH": os.defpath, "PYTHONPATH": str(ROOT)}
    with ThreadPoolExecutor() as pool:
        with_ffd = pool.submit(cpu_s, [*FFD, "run", "embed.yaml", "-p", "gpus=0"], queued, user)
        by_hand = pool.submit(cpu_s, ["sh", "-ec", BY_HAND], looped, env | {"FFD_RUN_DIR": str(looped)})
    times = with_ffd.result(), by_hand.result()
    subprocess.check_output([*FFD, "artifact", "get", "embed/merge", "vectors", "vectors.npy"], cwd=queued, env=user)
    np.testing.assert_allclose(np.load(queued / "vectors.npy"), np.load(looped / "vectors.npy"), atol=1e-5)
    return times


def main(rounds: str = "3") -> None:
    pairs = []
    for _ in range(int(rounds)):
        with scratch() as directory:
            pairs.append(compare(Path(directory)))
    ffd_s, loop_s = map(median, zip(*pairs, strict=True))
    ratio = median(with_ffd / by_hand for with_ffd, by_hand in pairs)
    remark = f"{ratio:.2f} times, {verdict(ratio, TARGET_RATIO, less=True)}"
    show([("CPU time", f"{ffd_s:.1f} s against {loop_s:.1f} s", remark)])
