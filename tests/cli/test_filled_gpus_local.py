"""Share a workstation's GPUs with another program, with a stand-in for the GPU driver."""

import shutil

import pytest
from support.doc_pages import PageRunner
from support.gpus.stand_in_machine import StandInMachine
from support.sampling import nvml_stand_in

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.skipif(not shutil.which("cc"), reason="needs cc")]
SMI = "#!/bin/sh\nfor n in 0 1; do echo NVIDIA H100, 81920, $n, 0:0:0.0, Disabled, GPU-$n; done\n"
TRIAL = "echo $FFD_GPU_UUIDS {s} >> used; [ $FFD_GPU_UUIDS != GPU-0 ]"
SWEEP = ("run", "--gpus", "1", "--no-code", "--sweep", "s=1,2,3,4,5,6", "--", "sh", "-c", TRIAL)


@pytest.fixture
def user(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("gpus"))
    runner.environment |= StandInMachine(runner.home, runner.environment["PATH"]).env
    (runner.home / "nvidia-smi").write_text(SMI)  # This one still answers when the memory readings hang.
    runner.environment.pop("CUDA_VISIBLE_DEVICES", None)
    yield runner
    runner.close()


def fill_first_gpu(user, mib, state="ok"):
    nvml_stand_in.set_devices(user.environment, f"GPU-0 -1 0 -1 {mib} {state}", "GPU-1 -1 0 -1 2000 ok")


def test_a_sweep_avoids_a_filled_gpu_and_a_job_that_needs_it_is_warned(user):
    fill_first_gpu(user, 47_000)
    result = user._ffd(*SWEEP)
    assert result.returncode == 0 and "other programs" not in result.stdout, result.stdout
    result = user._ffd("run", "--gpus", "2", "--", "true")
    assert result.returncode == 0 and "other programs fill GPU-0," in result.stdout, result.stdout
    assert "needs GPUs that other programs fill" in result.stdout
    assert "FILLED BY OTHERS" in user._ffd("gpus").stdout


def test_a_gpu_that_is_filled_later_fails_at_most_one_trial(user):
    fill_first_gpu(user, 0)
    user._start(["daemon", "run"])
    assert "FILLED" not in user._ffd("gpus").stdout
    fill_first_gpu(user, 47_000)
    user._ffd(*SWEEP)
    assert (user.home / "work/used").read_text().count("GPU-1") >= 5


@pytest.mark.parametrize("state", ["hangs", "crashes", "shared"])
def test_jobs_run_although_the_driver_gives_no_reading(user, state):
    fill_first_gpu(user, 47_000, state)
    result = user._ffd("run", "--gpus", "2", "--", "true")
    assert result.returncode == 0 and "Traceback" not in result.stdout, result.stdout
    warnings = [line for line in result.stdout.splitlines() if "warning" in line]
    assert all(state == "crashes" and "NVML cannot read the GPUs" in line for line in warnings), result.stdout
