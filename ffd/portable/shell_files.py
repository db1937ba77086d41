"""Load the shell code that ffd keeps in `.sh` files, where `./dev lint-shell` can check it.

    wait.sh                 load_shell(__file__, "wait.sh", WAIT_S=2)

    # Give it time.
    sleep __WAIT_S__        sleep 2

Much of this code is part of every pod's manifest, so comment lines and blank lines are removed, even inside quotes. A
comment at the end of a line stays. Load a file when its module is imported: an upgrade may replace it later.
"""

from __future__ import annotations

import os
import re
from typing import Any

_PLACEHOLDER = re.compile(r"__([A-Z][A-Z0-9_]*?)__")


def load_shell(module_path: str, name: str, **values: object) -> str:
    """Return the code of the file `name` in a module's directory, with a final newline.

    Each `__NAME__` is replaced with its value, without quoting. The values must be ffd's constants, never users' text.
    """
    loader: Any = __spec__.loader  # Unlike `open`, it can also read the SDK's zip archive.
    text = loader.get_data(os.path.join(os.path.dirname(module_path), name)).decode()
    code = "".join(f"{line}\n" for line in text.splitlines() if _is_code(line))
    return _PLACEHOLDER.sub(lambda match: str(values[match[1]]), code)


def _is_code(line: str) -> bool:
    return line.startswith("#!") or line.lstrip()[:1] not in ("", "#")
