"""Run one-line jobs on real kubelets whose files do not fit in the blob store, and follow each printed advice."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.exec_scenario import Cli
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.waiting import eventually

MODEL_BYTES = 50 << 20
PROGRAM = f"""import os, sys
if os.environ["NODE_RANK"] == sys.argv[2]:
    open(sys.argv[1], "wb").write(os.urandom({MODEL_BYTES}))
"""
JOB = "--nodes 2 --cpus 0.1 --code project"


@pytest.mark.full
def test_one_line_jobs_with_a_full_blob_store(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def check(cli: Cli) -> None:
    def ffd(line: str, expected_code: int = 0) -> str:
        code, stdout, stderr = cli.run(*shlex.split(line))
        print(f"$ ffd {line}\n{stdout.decode()}{stderr}", file=sys.stderr)
        assert code == expected_code
        return stdout.decode() + stderr

    def follow_advice(text: str, options: str = "") -> None:
        pattern = r"ffd\s+(?:--address\s+\S+\s+)?(cp\s.*?\s(DEST|rescued))"
        command, destination = re.search(pattern, text, re.DOTALL).groups()
        ffd(f"{command} {options}")
        assert [path.stat().st_size for path in Path(destination).rglob("model")] == [MODEL_BYTES]
        assert shutil.disk_usage("blobs").used < 1 << 20
        shutil.rmtree(destination)

    follow_advice(ffd(f"run {JOB} --checkpoint out -- python3 big.py out/model 0"))
    assert "lacks the checkpoint directory" in ffd("artifact get big/main files")

    text = ffd(f"run {JOB} --checkpoint out --env FFD_SDK_DEADLINE_S=1 -- python3 big.py model 1", expected_code=1)
    assert "no files were stored" in text
    follow_advice(ffd("why big").partition("Details:")[0])

    ffd(f"submit {JOB} -- python3 big.py model 1")
    eventually(lambda: b"cannot store its files" in cli.run("why", "big")[1])
    follow_advice(ffd("why big"), "--rank 1")
    assert "blob store full" in ffd("daemon status")
    subprocess.run(["mount", "-o", "remount,size=100m", "blobs"], check=True)
    ffd("wait big")


def main(directory: Path) -> None:
    for name in ("project", "blobs"):
        Path(name).mkdir()
    Path("project/big.py").write_text(PROGRAM)
    with real_cluster(directory, 2) as plane:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", "blobs"], check=True)
        settings = f'image = "{PYTHON}"\ncheckpoint_claim = "runs"\n[blobs]\nurl = "file://{directory}/blobs"\n'
        daemon = configure_daemon(plane, directory, settings)
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        anyio.run(daemon.start)
        try:
            check(Cli(daemon.address))
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
