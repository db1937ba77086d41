"""Regenerate every file that is derived from the source code. `./dev generate` calls this.

The protobuf modules come first, because the other steps import them. The golden files, the API snapshot and the web
interface's types are written by the tests that check them, when FFD_GOLDEN is `write`. This script finds those tests by
that variable, so a new golden test needs no entry here.
"""

import ast
import os
import subprocess
import sys
from collections.abc import Iterator

from tools.steps import REPOSITORY

VARIABLE = "FFD_GOLDEN"
# This table records measurements of several shells and releases. Its test file says how to measure them again.
MEASURED = "tests/differential/test_stopped_scripts.py"


def golden_tests() -> Iterator[str]:
    """Yield the pytest ID of each test function that reads FFD_GOLDEN."""
    for path in sorted(REPOSITORY.glob("tests/**/test_*.py")):
        name, source = path.relative_to(REPOSITORY).as_posix(), path.read_text()
        if VARIABLE not in source or name == MEASURED:
            continue
        for function in ast.parse(source).body:
            if any(isinstance(node, ast.Constant) and node.value == VARIABLE for node in ast.walk(function)):
                if not getattr(function, "name", "").startswith("test_"):
                    sys.exit(f"dev: {name}:{function.lineno} must read {VARIABLE} in the test function itself")
                yield f"{name}::{function.name}"


def main() -> int:
    steps = {
        "the protobuf modules": ["-m", "ffd.proto.generate"],
        "the reference pages": ["docs/generate.py"],
        "the golden files": ["-m", "pytest", "-q", *golden_tests()],
    }
    for name, arguments in steps.items():
        print(f"dev: generating {name}", file=sys.stderr)
        if subprocess.call([sys.executable, *arguments], cwd=REPOSITORY, env=os.environ | {VARIABLE: "write"}):
            print(f"dev: cannot generate {name}; fix the error above, and run ./dev generate again", file=sys.stderr)
            return 1
    print("dev: review `git diff`, because the golden files now expect whatever the code does", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
