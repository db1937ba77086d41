"""Build the program that `python -` must read from stdin to send a replica's files (see `file_sender`)."""

from collections.abc import Sequence
from pathlib import Path

ARGUMENTS = ("-I", "-S", "-")
_SOURCE = Path(__file__).with_name("file_sender.py").read_text()  # read once, so that an upgrade does not change it


def sender_program(base: str, path: str, roots: Sequence[str], hidden: Sequence[str]) -> bytes:
    request = {"base": base, "path": path, "roots": list(roots), "hidden": list(hidden)}
    return f"{_SOURCE}\nmain({request!a})\n".encode()
