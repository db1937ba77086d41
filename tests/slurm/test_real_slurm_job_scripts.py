"""An existing job script on a real Slurm: the example of "Coming from sbatch", and the other uses of srun."""

import json
import re

import pytest
from support.servers.slurm import CHECKOUT
from support.slurm.slurm_user import slurm_user

TRAIN = """import json, os, sys
os.makedirs("runs", exist_ok=True)
json.dump(dict(os.environ), open(sys.argv[4], "w"))
"""
LOGIN = {"HF_HOME": "/scratch/hf", "BASH_FUNC_module%%": '() { export CUDA_HOME="/opt/$2"; }'}


@pytest.mark.full
def test_a_job_script_gets_its_environment_and_srun_never_escapes_silently():
    blocks = dict(re.findall(r"```(\w+)\n(.*?)```", (CHECKOUT / "docs/how-to/from-sbatch.md").read_text(), re.DOTALL))
    with slurm_user("") as user:

        def run(*argv, **options):
            done = user.cluster.run(*argv, env=user.env | LOGIN, **options)
            return done.stdout + done.stderr

        for name, text in {"job.sh": blocks["bash"], "train.yaml": blocks["yaml"], "train.py": TRAIN}.items():
            (user.home / name).write_text(text)
        output = run(*blocks["sh"].split())
        assert "#SBATCH lines in job.sh are ignored" in output and "inherit_env" not in output
        for seed in range(2):
            seen = json.loads((user.home / f"runs/1-{seed}").read_text())
            assert (seen["CUDA_HOME"], seen["HF_HOME"]) == ("/opt/cuda/12", "/scratch/hf")
            assert len(seen["CUDA_VISIBLE_DEVICES"].split(",")) == 2
            assert not {"SLURM_JOB_ID", "SLURM_NTASKS", "FFD_CONFIG"} & seen.keys()

        show = 'echo "home=[$HF_HOME] job=[$SLURM_JOB_ID]"'
        output = run("ffd", "run", "-", input=json.dumps({"tasks": {"t": {"command": ["srun", "sh", "-c", show]}}}))
        assert "set `inherit_env: true`" in output
        assert re.search(r"home=\[/scratch/hf\] job=\[\d+\]", output)
        output = run("ffd", "run", "--", "srun", "-n1", "sh", "-c", show)
        assert "remove its options" in output and re.search(r"home=\[/scratch/hf\] job=\[\d+\]", output)
