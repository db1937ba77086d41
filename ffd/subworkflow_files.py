"""Files of workflows that a document uses (`use: ./train.yaml`), read where it lies, to be sent along with it.

For the command line and the SDK: a daemon reads no files of users. The text is searched, not parsed. What only looks
like a name does no harm, and of a file that is not there the validator says where it is named.
"""

from __future__ import annotations

import os
import posixpath
import re

from ffd.errors import Refusal

ENDINGS = (".yaml", ".yml", ".json")
FILES_COUNT = 200
FILES_BYTES = 2 << 20  # all of them: they travel in one message
_USE = re.compile(rb"""\buse["']?\s*:\s*(?:"([^"\n]+)"|'([^'\n]+)'|([^\s"'#,{}\[\]]+(?:[ \t]+[^\s"'#,{}\[\]]+)*))""")


def used_files(text: bytes, filename: str) -> dict[str, bytes]:
    """By path, which starts where that of `filename` does. With those that they use themselves. Refusal: too many."""
    found: dict[str, bytes] = {}
    left_bytes = FILES_BYTES
    walk = [(text, filename)]
    while walk:
        text, user = walk.pop()
        for match in _USE.finditer(text) if b"use" in text else ():
            name = (match[1] or match[2] or match[3]).decode("utf-8", "replace")
            path = posixpath.normpath(posixpath.join(posixpath.dirname(user), name))
            if path in found or not path.endswith(ENDINGS) or "\0" in path or not os.path.isfile(path):
                continue
            with open(path, "rb") as file:
                found[path] = file.read(left_bytes + 1)
            left_bytes -= len(found[path])
            if left_bytes < 0 or len(found) > FILES_COUNT:
                most = f"at most {FILES_COUNT} files and {FILES_BYTES >> 20} MiB can be sent along"
                raise Refusal(f"{filename} uses too many workflows, or too large ones: {most}", code="limit")
            walk.append((found[path], path))
    return found
