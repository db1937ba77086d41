"""The web interface's declarations are those that `tools/web_api_types.py` generates."""

import os

from tools.web_api_types import OUTPUT, declarations


def test_the_declarations_match_the_api() -> None:
    if os.environ.get("FFD_GOLDEN") == "write":
        OUTPUT.write_text(declarations())
    assert OUTPUT.read_text() == declarations(), "run this test with FFD_GOLDEN=write"
