"""Choose the files of a local input directory, with the same rules for credentials as a code snapshot.

    data/.aws/, data/server.pem with a private key     are left out, and so are the links to them
    data/prod.env with HF_TOKEN=...                    is refused, because the program may need its other settings

An input that names such a file itself is uploaded, because the user has asked for that file.
"""

from __future__ import annotations

import os
from collections.abc import Collection

from ffd.errors import Refusal
from ffd.portable.credential_files import PRIVATE_KEY_BYTES, is_credential, is_private_key, key_set_in
from ffd.portable.user_files import home_directory
from ffd.sdk.blob_store.manifest import EXECUTABLE, FILE, LINK, Entry
from ffd.sdk.blob_store.transfer import scan_tree


def scan_input(root: str) -> tuple[list[Entry], list[str]]:
    """Return the entries to upload from the real path `root`, and the relative paths that are left out."""
    omitted: set[str] = set()
    hidden_in_home = os.path.join(home_directory(), ".")
    prefix = os.path.join(root, "")
    contains_home = hidden_in_home[:-1].startswith(prefix)

    def omits(path: str) -> bool:
        if is_credential(os.path.basename(path)) or (contains_home and (prefix + path).startswith(hidden_in_home)):
            omitted.add(path)
        return path in omitted

    entries = scan_tree(root, omits=omits)
    for entry in entries[1:]:
        if entry.kind not in (FILE, EXECUTABLE):
            continue
        if entry.size <= PRIVATE_KEY_BYTES and is_private_key(prefix + entry.path):
            omitted.add(entry.path)
        elif key := key_set_in(prefix + entry.path):
            raise Refusal(
                f"{entry.path} sets {key}, and everyone who can read the project can download its inputs",
                hint="move the file out of the directory or remove the key from it, and pass the key as a secret",
            )
    if not omitted:
        return entries, []
    omitted.update([entry.path for entry in entries if entry.kind == LINK and _leads_into(entry, omitted)])
    return [entry for entry in entries if entry.path not in omitted], sorted(omitted)


def _leads_into(link: Entry, paths: Collection[str]) -> bool:
    """Return whether a link's target is at or below one of `paths`."""
    target = os.path.normpath(os.path.join(os.path.dirname(link.path), link.target))
    while target and target not in paths:
        target = os.path.dirname(target)
    return bool(target)
