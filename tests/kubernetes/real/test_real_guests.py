"""On real kubelets, short jobs run beside a gang that waits for a service, also after a restart of the daemon."""

import json
import os
import sys
from pathlib import Path

import anyio
import pytest
from support.forked_cli import run_ffd
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.server]

# Without overtakes, the gang's reservation holds other jobs back at once. It stops its guests at once, too.
SETTINGS = f"""image = "{BUSYBOX}"
[scheduling]
overtakes_count = 0
patience_ms = 0
"""
UNTIL_STOPPED = "trap 'exit 1' TERM; sleep 900 & wait"


@pytest.mark.timeout(900)
def test_guests_run_and_are_stopped_through_a_restart(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=600)


def main(directory: Path) -> None:
    def ffd(*arguments: object) -> str:
        result = run_ffd(*arguments, env=os.environ | {"FFD_ADDRESS": daemon.address})
        assert result.returncode == 0, result
        return result.stdout

    def submit(name: str, run: str, gpus: int, **fields: object) -> str:
        path = directory / f"{name}.json"
        path.write_text(json.dumps({"name": name, "tasks": {"t": {"run": run, "resources": {"gpus": gpus}, **fields}}}))
        return ffd("submit", path).strip()

    def events(run: str, kind: str) -> list[dict]:
        records = map(json.loads, ffd("events", run, "--export").splitlines())
        return [record.get("data", record) for record in records if record["type"] == kind]

    with real_cluster(directory, 2, gpus_count=4, with_python=False) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        anyio.run(daemon.start)
        try:
            ffd("wait", submit("finetune", "sleep 2", 2))  # This gives later runs their estimate.
            service = submit("endpoint", UNTIL_STOPPED, 1)
            eventually(lambda: events(service, "attempt.running"), timeout_s=120)
            gang = submit("pretrain", "true", 4, gang=2)
            plain = submit("plain", "true", 2, timeout={"run": "55s"})
            short = [submit("finetune", "sleep 2", 2, retry=1) for _ in range(4)]
            ffd("wait", *short)
            answer = ffd("why", plain)
            assert "add `retry` or `checkpoint`" in answer, answer

            overrun = f"[ $FFD_ATTEMPT != 1 ] || {{ {UNTIL_STOPPED}; }}"
            guest = submit("finetune", overrun, 2, retry=1)
            eventually(lambda: events(guest, "attempt.running"), timeout_s=120)
            daemon.stop()
            anyio.run(daemon.start)
            ffd("cancel", service)
            ffd("wait", gang, guest, plain)
            stopped, succeeded = events(guest, "attempt.ended")
            assert stopped["cause"]["reason"] == "guest" and not succeeded.get("cause"), (stopped, succeeded)
            assert len(events(plain, "attempt.ended")) == 1
        finally:
            daemon.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
