"""Collect the sub-workflow files (`use: ./train.yaml`) that a client must send with a workflow file.

The CLI and the SDK read these files because the daemon does not load workflow files from disk. References are found
with a regular expression instead of a parser. False matches are harmless. Missing files are skipped, and the validator
later reports where they are referenced.
"""

from __future__ import annotations

import os
import posixpath
import re

from ffd.errors import Refusal

ENDINGS = (".yaml", ".yml", ".json")
FILES_COUNT = 200
FILES_BYTES = 2 << 20  # limit on the total size, because all files are sent in one message
_USE = re.compile(rb"""\buse["']?\s*:\s*(?:"([^"\n]+)"|'([^'\n]+)'|([^\s"'#,{}\[\]]+(?:[ \t]+[^\s"'#,{}\[\]]+)*))""")


def used_files(text: bytes, filename: str) -> dict[str, bytes]:
    """Read all sub-workflow files that a workflow file includes with `use:`, directly or indirectly.

    `text` is the content of the workflow file, and `filename` is its path. The result maps paths to contents. For
    example, `use: ./eval.yaml` in `flows/main.yaml` gives the key `flows/eval.yaml`.

    Raises Refusal (limit) if the files are too numerous or too large.
    """
    files: dict[str, bytes] = {}
    remaining_bytes = FILES_BYTES
    pending = [(text, filename)]
    while pending:
        text, parent = pending.pop()
        for match in _USE.finditer(text) if b"use" in text else ():
            name = (match[1] or match[2] or match[3]).decode("utf-8", "replace")
            path = posixpath.normpath(posixpath.join(posixpath.dirname(parent), name))
            if path in files or not path.endswith(ENDINGS) or "\0" in path or not os.path.isfile(path):
                continue
            with open(path, "rb") as file:
                files[path] = file.read(remaining_bytes + 1)
            remaining_bytes -= len(files[path])
            if remaining_bytes < 0 or len(files) > FILES_COUNT:
                limit = f"{FILES_COUNT} files or {FILES_BYTES >> 20} MiB in total"
                raise Refusal(f"the sub-workflows of {filename} exceed the limit of {limit}", code="limit")
            pending.append((files[path], path))
    return files
