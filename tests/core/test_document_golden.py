"""Golden tests for validation. Each file has a description, a workflow file, and the expected errors and warnings.

After an intended change, regenerate the files with `FFD_GOLDEN=write pytest tests/core/test_document_golden.py` and
review the diff.
"""

import os
import re
from pathlib import Path

import pytest

from ffd.compiler import render
from ffd.compiler.source import compile_source, source_lines

GOLDEN_DIR = Path(__file__).parent.parent / "golden" / "document"
FILES = sorted(GOLDEN_DIR.glob("*.txt"))
SECTION = re.compile(r"^--- (.*)\n", re.MULTILINE)


def transcript(text: str) -> str:
    """Validate the first workflow in a golden file and return the transcript. Any others are its sub-workflows."""
    description, *sections = SECTION.split(text)
    sources = {name: source for name, source in zip(sections[::2], sections[1::2], strict=True) if "." in name}
    filename = next(iter(sources))
    documents = {name: source.encode() for name, source in sources.items()}
    compiled = compile_source(documents[filename], filename, documents=documents)
    lines = {name: source_lines(source) for name, source in documents.items()}
    parts = [description, *(f"--- {name}\n{source}" for name, source in sources.items())]
    for title, errors in (("errors", compiled.faults), ("warnings", compiled.warnings)):
        if errors:
            rendered = (render(error, lines[error.file or filename], filename) + "\n" for error in errors)
            parts.append(f"--- {title}\n" + "".join(rendered))
    return "".join(parts)


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_transcript(path: Path) -> None:
    expected = path.read_text()
    actual = transcript(expected)
    if os.environ.get("FFD_GOLDEN") == "write":
        path.write_text(actual)
    assert actual == expected


def test_golden_files_exist() -> None:
    assert len(FILES) > 25


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_errors_contain_no_control_characters(path: Path) -> None:
    errors = path.read_text().partition("--- errors\n")[2]
    assert not re.search(r"[\x00-\x09\x0b-\x1f\x7f-\x9f\u202a-\u202e]", errors)
