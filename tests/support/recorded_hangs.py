"""Store the logs and dumps that real PyTorch wrote in the cases of `hang_cases`, so that CI can replay them."""

import gzip
import pickle
import re
import socket
import sys
from pathlib import Path
from typing import Any

import msgspec

from support.hang_cases import PROGRAM, Outcome
from support.servers.lifecycle import CACHE

DIRECTORY = Path(__file__).parents[1] / "golden/nccl"


class Recording(msgspec.Struct):
    first_replica: int  # the one whose exit stopped the gang
    exit_code: int
    signal: int
    logs: list[str]  # by replica
    dumps: dict[str, Any]  # the unpickled data, by the path below the home directory


def load(version: str) -> dict[str, Recording]:
    """Return the recordings of a version, by the labels of their cases."""
    path = DIRECTORY / f"{version}.json.gz"
    return msgspec.json.decode(gzip.decompress(path.read_bytes()), type=dict[str, Recording]) if path.exists() else {}


def record(outcome: Outcome, home: Path) -> None:
    """Replace the recording of a case. Leave out this machine's name and paths."""
    case, cause = outcome.case, outcome.cause
    paths = home.rglob("*_rank_*")
    dumps = {str(path.relative_to(home)): pickle.loads(path.read_bytes()) for path in paths}  # noqa: S301
    text = msgspec.json.encode(Recording(cause.rank, cause.exit_code, cause.signal, outcome.logs, dumps)).decode()
    for path, neutral in ((home, "/home"), (CACHE, "/opt"), (PROGRAM.parent, "/code"), (sys.prefix, "/venv")):
        text = text.replace(str(path), neutral)
    text = re.sub(rf"\b{re.escape(socket.gethostname())}\b", "host", text)

    recordings = {**load(case.version), str(case): msgspec.json.decode(text, type=Recording)}
    data = gzip.compress(msgspec.json.encode(recordings, order="sorted"), mtime=0)
    (DIRECTORY / f"{case.version}.json.gz").write_bytes(data)
