"""Make the harnesses of the daemon tests and the end-to-end tests importable."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path[:0] = [str(Path(__file__).parents[1] / name) for name in ("daemon", "e2e", "export")]
