"""The recipes of post-training.md work: real TRL beside `transformers serve`, and a stand-in for vLLM on two nodes."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from support.doc_pages import ROOT
from support.e2e.guide_run import WAIT_S, GuideRun, training_daemon
from support.e2e.harness import RealDaemon
from support.pytorch import trainer_env
from support.waiting import eventually

pytestmark = [pytest.mark.server, pytest.mark.full, pytest.mark.timeout(1800)]

GUIDE = ROOT / "docs/how-to/post-training.md"
STEPS_COUNT = 8
# Like the real server, the head opens its HTTP port only after all workers have connected.
VLLM = """
import argparse, http.server, socket, time

parser = argparse.ArgumentParser()
for name in ("--nnodes", "--node-rank", "--port", "--master-port"):
    parser.add_argument(name, type=int)
parser.add_argument("--master-addr")
parser.add_argument("--headless", action="store_true")
args, _ = parser.parse_known_args()
master = (args.master_addr, args.master_port)
while args.headless:
    try:
        socket.create_connection(master).sendall(bytes([args.node_rank]))
        time.sleep(3600)
    except ConnectionRefusedError:
        time.sleep(0.1)
peers = socket.create_server(master)
ranks = [args.node_rank, *sorted(peers.accept()[0].recv(1)[0] for _ in range(args.nnodes - 1))]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"node ranks: {ranks}".encode())


http.server.HTTPServer(("127.0.0.1", args.port), Handler).serve_forever()
"""
EVALUATE = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"


@pytest.fixture
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    with training_daemon(tmp_path_factory.mktemp("s")) as daemon:
        yield daemon


class GrpoRun(GuideRun):
    """A run of the GRPO recipe, in which one tiny model is both the policy and the judge."""

    def __init__(self, daemon: RealDaemon, directory: Path) -> None:
        super().__init__(daemon, directory, GUIDE, "grpo")
        self.model = directory / "model"
        env = trainer_env("trl") | {"ORDERS": str(self.orders), "HF_HOME": str(directory / "hf")}
        env["HF_HUB_DISABLE_UPDATE_CHECK"] = "1"  # The command `transformers` would contact PyPI.
        subprocess.run(["python", "save_chat_model.py", self.model], cwd=self.project, env=env, check=True)
        self.edit("    roles:\n", f"    env: {json.dumps(env)}\n    roles:\n")
        self.edit("{gpus: 4}", "{gpus: 1}")
        self.edit("--host 0.0.0.0", "--host 127.0.0.1")
        self.edit("--save_steps 50", "--save_steps 2 --max_completion_length 4 --use_cpu --ddp_backend gloo")

    def submit(self) -> None:
        self.ffd(f"submit grpo.yaml -p model={self.model} -p judge={self.model} -p steps={STEPS_COUNT}")

    def signal_judge(self, step: int, number: signal.Signals) -> None:
        """Send the judge a signal while the trainer waits after a step, and then let the trainer continue."""
        self.reach(f"{step}.hang")
        pids = re.findall(r"Started server process \[(\d+)\]", self.ffd("logs grpo/train --role judge"))
        os.kill(int(pids[-1]), number)
        (self.orders / f"{step}.hang.taken").unlink()

    def why(self) -> str:
        return " ".join(self.ffd("why grpo/train").split())

    def explained_cause(self, attempt: int) -> str:
        """Wait for the retry of an attempt, and return the attempt's cause, which `ffd why` must give too."""
        attempts = eventually(self.attempts, lambda found: len(found) > attempt, timeout_s=WAIT_S)
        cause: str = attempts[attempt - 1]["cause"]["message"]
        assert cause in self.why()
        return cause


def test_grpo_survives_a_killed_judge_a_frozen_judge_and_a_crashed_trainer(daemon: RealDaemon, tmp_path: Path) -> None:
    run = GrpoRun(daemon, tmp_path)
    run.edit("lost_after: 5m", "lost_after: 30s")
    run.order("3.hang", "5.hang", "7.crash")
    run.submit()

    run.signal_judge(3, signal.SIGKILL)
    assert run.explained_cause(1) == "gang role judge: killed by SIGKILL"
    run.signal_judge(5, signal.SIGSTOP)
    assert run.explained_cause(2).startswith("replica 0 of gang role judge passed no probe for 30s")
    assert run.explained_cause(3) == "gang role trainer: exit code 1: ValueError: a bug in the trainer"

    run.finish()
    attempts = run.steps()
    assert [attempt[0]["step"] for attempt in attempts] == [0, 2, 4, 6]
    for failed, resumed in pairwise(attempts):
        assert resumed[0]["weights"] == failed[2]["weights"] != failed[0]["weights"]
    rewards = run.ffd("metrics grpo/train --name train/reward -o csv").splitlines()[1:]
    assert [int(row.split(",")[3]) for row in rewards] == list(range(1, STEPS_COUNT + 1))
    run.ffd(f"artifact get grpo/train model {tmp_path}/trained")
    assert (tmp_path / "trained/model.safetensors").read_bytes() != (run.model / "model.safetensors").read_bytes()


def test_a_trainer_that_dies_of_a_restarting_judge_names_the_judge(daemon: RealDaemon, tmp_path: Path) -> None:
    run = GrpoRun(daemon, tmp_path)
    run.edit("service: true", "service: true\n        restart: 1")
    run.edit("    checkpoint: ", "    retry: 0\n    checkpoint: ")
    script = run.project / "grpo.py"
    script.write_text(script.read_text().replace('api_key="unused"', 'api_key="unused", max_retries=0'))
    run.order("1.hang")
    run.submit()
    run.signal_judge(1, signal.SIGKILL)
    run.finish(exit_code=1)
    assert re.search(
        "gang role trainer: exit code 1: .*APIConnectionError.*; shortly before, replica 0 of gang role judge had "
        "failed: killed by SIGKILL",
        run.why(),
    )


def test_the_client_starts_once_all_nodes_of_a_server_have_joined(daemon: RealDaemon, tmp_path: Path) -> None:
    run = GuideRun(daemon, tmp_path, GUIDE, "large")
    (run.project / "vllm.py").write_text(VLLM)
    (run.project / "evaluate.py").write_text(EVALUATE)
    run.edit("exec vllm", f'exec "{sys.executable}" vllm.py')
    run.edit("    image: registry.example.com/vllm:1\n", "")
    run.edit("{gpus: 8}", "{gpus: 1}")
    run.edit("--nnodes 2", "--nnodes 3")
    run.edit("replicas: 1", "replicas: 2")
    run.ffd("submit large.yaml")
    run.finish()
    assert "node ranks: [0, 1, 2]" in run.ffd("logs large/evaluate --role client")
