"""Copy one large object from and to a server that limits the rate of each connection, against 0.6.0.

Each copy is a new process, as in a task. Its time includes the start and the artifact's SHA-256. The rate is far below
a cloud's, so that the connections are the bottleneck on a small machine too. `large_object 1024 20` copies 1,024 MiB at
20 MiB/s for each connection.
"""

import hashlib
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from bench.daemon import scratch
from bench.saved_state import ROOT, unpack_source
from bench.table import show, verdict

sys.path.insert(0, str(ROOT / "tests"))

from support.servers.one_object import OneObject

RELEASE_0_6_0 = "701335bd"
TARGET_SPEEDUP = 5
URI = "s3://bucket/weights"
COPIER = "from ffd.{}.s3.copier import main; main(); print(); print(open('/proc/self/status').read())"


def copy(source: Path, server: OneObject, path: Path, *, is_upload: bool) -> tuple[float, int]:
    """Run the copier of the ffd in `source`, and check the result. Return the seconds and the peak memory in MiB."""
    content = server.version[0]
    artifact = [URI, hashlib.sha256(content).hexdigest(), "run", False]
    request = {"uri": URI, "path": str(path), "artifact": artifact, "is_upload": is_upload}
    request |= {"config": server.config, "retry_s": 10}
    began_s = time.perf_counter()
    program = COPIER.format("runner" if source == ROOT else "_runner")
    output = subprocess.check_output([sys.executable, "-c", program], input=json.dumps(request), cwd=source, text=True)
    elapsed_s = time.perf_counter() - began_s
    result, status = output.split("\n", 1)
    assert "error" not in json.loads(result), result
    assert (server.uploaded() if is_upload else path.read_bytes()) == content
    server.parts.clear()
    return elapsed_s, int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) >> 10


def main(size_mib: str = "512", rate_mib: str = "10") -> None:
    with scratch() as directory, OneObject(os.urandom(int(size_mib) << 20), int(rate_mib) << 20) as server:
        earlier = unpack_source(RELEASE_0_6_0, Path(directory, "source"))
        for name, is_upload in (("download", False), ("upload", True)):
            old_s, old_mib = copy(earlier, server, Path(directory, "old"), is_upload=is_upload)
            new_s, new_mib = copy(ROOT, server, Path(directory, "new"), is_upload=is_upload)
            remark = f"{old_s / new_s:.1f} times as fast, with {new_mib} MiB against {old_mib} MiB"
            if not is_upload:
                remark += f", {verdict(old_s / new_s, TARGET_SPEEDUP)}"
            show([(name, f"{new_s:.1f} s against {old_s:.1f} s", remark)])
