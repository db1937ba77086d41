"""Run the manual's procedure for an incident on nodes that already have a cordon, a quarantine or a scheduled drain."""

import json
from pathlib import Path

import pytest
from support.doc_pages import FENCE, ROOT, PageRunner
from support.forked_cli import run_ffd

pytestmark = [pytest.mark.process, pytest.mark.slow]

SETUP = """
```toml file=ffd.toml
[scheduling]
quarantine_failures_count = 1
```
```yaml file=fault.yaml
name: fault
params: {gpus: 1}
tasks:
  once:
    resources: {gpus: "${{ params.gpus }}"}
    run: '[ $FFD_ATTEMPT != 1 ] || { echo uncorrectable ECC error; exit 1; }'
```
```console
$ ffd daemon run --config ffd.toml --pretend 6x2:H100 &
$ ffd nodes cordon node-0004 --why "bad fan"
$ ffd run fault.yaml -p gpus=2
$ ffd run fault.yaml -p gpus=1
$ ffd nodes drain node-0005 --at 12h --why firmware
```
```console exit=1
$ ffd run --project other --name second -- ls storage
```
"""


@pytest.mark.full
def test_the_procedure_retries_the_victims_and_reopens_only_what_was_open(tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/node-maintenance.md").read_text()
    section = page.split("## Hold the queue during an incident")[1].split("\n## ")[0]
    *before_repair, reopen = (block[0] for block in FENCE.finditer(section))
    runner = PageRunner(tmp_path)

    def listed(*words: str) -> list[dict]:
        return json.loads(run_ffd(*words, "-o", "json", cwd=tmp_path, env=runner.environment).stdout)

    try:
        runner.run(SETUP)
        before = listed("nodes")
        assert sorted(node["state"] for node in before if "quarantined" in node["why"]) == ["quarantined", "ready"]

        runner.run("\n".join(before_repair))
        assert {node["state"] for node in listed("nodes")} == {"cordoned"}
        assert len(listed("ls", "-A", "--state", "running")) == 2

        (tmp_path / "work/storage").touch()
        runner.run(reopen)
        runner.run("```console\n$ ffd wait victim\n$ ffd wait --project other second\n```")
        for old, new in zip(before, listed("nodes"), strict=True):
            assert new["state"] == ("cordoned" if old["why"] else "ready")
            assert new["drain_at_ms"] == old["drain_at_ms"]
            if old["state"] == "quarantined":  # A cordon hides the reason of a whole node's quarantine.
                assert new["until_at_ms"] == old["until_at_ms"]
            else:
                assert old["why"] in new["why"]
    finally:
        runner.close()
