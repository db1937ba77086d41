"""Find out whether systemd-tmpfiles deletes the contents of a directory such as /var/tmp (see `man tmpfiles.d`).

q /var/tmp 1777 root root 30d    deletes what has not been used for 30 days
D /tmp 1777 root root -          deletes everything at boot
x /var/tmp/ffd-*                 exempts these directories from the first rule
"""

from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

RULE_DIRS = ("/usr/lib/tmpfiles.d", "/usr/local/lib/tmpfiles.d", "/run/tmpfiles.d", "/etc/tmpfiles.d")  # The last wins.
_DIRECTORY_TYPES = "dDevqQ"
_AGE_FIELD = 5


def cleanup_of(parent: str, name: str) -> str:
    """Describe the rule that would delete the files in the directory `name` in `parent`, or return ""."""
    rules = _rules()
    is_exempt = any(fields[0] == "x" and fnmatchcase(f"{parent}/{name}", fields[1]) for _, fields in rules)
    for file, fields in rules:
        if fields[0][0] not in _DIRECTORY_TYPES or fields[1].rstrip("/") != parent:
            continue
        if fields[0][0] == "D":
            return f"{file} empties {parent} at every boot"
        if len(fields) > _AGE_FIELD and fields[_AGE_FIELD] != "-" and not is_exempt:
            return f"{file} deletes files in {parent} that are unused for {fields[_AGE_FIELD]}"
        break  # Only the first rule for a directory applies.
    return ""


def _rules() -> list[tuple[Path, list[str]]]:
    """Return the fields of each rule with its file, in the order of the files' names."""
    files = {file.name: file for directory in RULE_DIRS for file in Path(directory).glob("*.conf")}
    rules = []
    for _, file in sorted(files.items()):
        with suppress(OSError):
            lines = file.read_text(encoding="utf-8", errors="replace").splitlines()
            rules += [(file, fields) for fields in map(str.split, lines) if len(fields) > 1]
    return rules
