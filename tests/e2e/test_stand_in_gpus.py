"""Use the command line, the real `deepspeed` launcher and `./dev test-gpu` on a stand-in machine with four GPUs."""

import json
import re
import shlex
import shutil
import subprocess
import sys

import pytest
from support.doc_pages import ROOT, PageRunner
from support.gpus.stand_in_machine import StandInMachine, uuid_of
from support.pytorch import programs, trainer_env
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")]
CUDA_INIT = shlex.join(
    [sys.executable, "-Sc", "import ctypes, sys; sys.exit(ctypes.CDLL('libcuda.so.1').cuInit(0) > 0)"]
)
# Each process waits for the other three, so the two launchers must run side by side.
TRAIN = """
import os, pathlib, time, cuda_program
cuda_program.report(port=os.environ["MASTER_PORT"], rank=int(os.environ["LOCAL_RANK"]))
started = pathlib.Path(os.environ["FFD_RUN_DIR"])
(started / f"{os.getpid()}.started").touch()
while len(list(started.glob("*.started"))) < 4:
    time.sleep(0.2)
"""


@pytest.fixture
def user(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("gpus"))
    runner.environment.pop("CUDA_VISIBLE_DEVICES", None)
    yield runner
    runner.close()


@pytest.fixture
def gpus(user):
    machine = StandInMachine(user.home, user.environment["PATH"])
    user.environment |= machine.env
    return machine


@pytest.mark.full
def test_a_task_whose_gpu_is_lost_is_retried_on_another_and_the_gpu_is_named(user, gpus):
    user._start(["daemon", "run"])
    lose = f"sed -i 1s/ok/gone/ {shlex.quote(gpus.env['STAND_IN_GPUS'])}"
    script = f"if [ $CUDA_VISIBLE_DEVICES = 0 ]; then {lose}; exit 1; fi; echo trained on $CUDA_VISIBLE_DEVICES"
    result = user._ffd("run", "--gpus", "1", "--", "sh", "-c", script)
    fault = f"GPU 0 ({uuid_of(0)}) is lost"
    assert result.returncode == 0 and fault in result.stdout and "trained on GPU-" in result.stdout, result.stdout
    assert json.loads(user._ffd("nodes", "-o", "json").stdout)[0]["why"] == fault
    assert fault in user._ffd("submit", "--gpus", "4", "--", "true").stdout


@pytest.mark.full
@pytest.mark.safety
def test_a_gpu_task_waits_while_cuda_fails_until_an_operator_overrides_that(user, gpus):
    assert "warning" not in user._ffd("run", "--gpus", "1", "--", "true").stdout
    user._ffd("daemon", "stop")
    gpus.set_cuda(error=803)
    user._start(["daemon", "run"])
    user._ffd("submit", "--gpus", "1", "--", "true")
    eventually(lambda: user._ffd("why", "@latest").stdout, lambda why: "ffd nodes uncordon" in why)
    (node,) = json.loads(user._ffd("nodes", "-o", "json").stdout)
    assert node["why"].startswith("CUDA has stopped working: cuInit returned error 803")
    assert "GPU tasks wait until CUDA works" in user._ffd("doctor").stdout

    user._ffd("nodes", "uncordon", node["name"])
    assert user._ffd("wait", "@latest").returncode == 0
    result = user._ffd("run", "--gpus", "1", "--", "true")
    assert result.returncode == 0 and "warning: GPU driver problem" in result.stdout, result.stdout
    assert "GPU driver problem" in user._ffd("why", "@latest").stdout
    assert "warning" not in user._ffd("run", "--", "true").stdout


@pytest.mark.full
@pytest.mark.safety
def test_a_sweep_that_needs_cuda_survives_its_failure(user, gpus):
    user._start(["daemon", "run"])
    script = f"! mkdir $FFD_RUN_DIR/once || echo 803 >{shlex.quote(str(gpus.cuda_file))}; sleep 0.2; {CUDA_INIT}"
    task = {"run": script, "resources": {"gpus": 1}, "foreach": list(range(12))}
    (user.home / "work/sweep.json").write_text(json.dumps({"tasks": {"t": task}}))
    user._ffd("submit", "sweep.json")
    eventually(lambda: user._ffd("events", "@latest", "--export").stdout, lambda text: text.count("gpu-error") >= 4)
    gpus.set_cuda(error=0)
    assert user._ffd("wait", "@latest").returncode == 0
    assert not json.loads(user._ffd("nodes", "-o", "json").stdout)[0]["why"]


@pytest.mark.full
def test_a_job_without_gpus_runs_while_nvidia_smi_hangs(user, gpus):
    gpus.set_states("hangs")
    result = user._ffd("run", "--", "true")
    assert result.returncode == 0 and "warning" not in result.stdout, result.stdout


@pytest.mark.server
@pytest.mark.full
@pytest.mark.timeout(600)
def test_two_deepspeed_launchers_each_get_their_own_gpus(user, gpus):
    work = user.home / "work"
    shutil.copy(ROOT / "tests/support/gpus/cuda_program.py", work)
    (work / "train.py").write_text(TRAIN)
    (documented,) = re.findall(r"^run: (deepspeed .*)", (ROOT / "docs/how-to/launchers.md").read_text(), re.MULTILINE)
    # This PyTorch has no CUDA, so the launcher takes the machine's number of devices from LOCAL_SIZE.
    env = trainer_env("deepspeed") | {"DS_ACCELERATOR": "cpu", "LOCAL_SIZE": "4", "HOME": str(user.home)}
    task = {"run": documented, "resources": {"gpus": 2}, "foreach": [0, 1], "env": env}
    (work / "two.json").write_text(json.dumps({"code": ".", "tasks": {"t": task}}))

    command = [sys.executable, "-m", "ffd.cli.main", "run", "two.json"]
    result = subprocess.run(command, cwd=work, env=user.environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    found = [json.loads(text) for text in re.findall(r"found=(\{.*\})", user._ffd("logs", "@latest").stdout)]
    assert all(each["devices"] == each["uuids"].split(",") for each in found)
    assert sorted(each["devices"][each["rank"]] for each in found) == [uuid_of(number) for number in range(4)]
    assert len({each["port"] for each in found}) == 2


@pytest.mark.server
@pytest.mark.full
@pytest.mark.timeout(780)
def test_the_gpu_check_passes_on_the_stand_ins():
    command = [sys.executable, ROOT / "tests/gpu_check.py", "--stand-ins", "--python", programs() / "python"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0 and result.stdout.count("\nok ") == 5, result.stdout + result.stderr
    assert "the CUDA probe of all these GPUs took" in result.stdout and "and failed" not in result.stdout
    assert "The stand-ins cannot show" in result.stdout
