"""`ffd docs`, and every pointer to it in the product and in the pages that it prints."""

import ast
import json
import os
import pty
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ffd.cli.manual.pager import show_in_pager
from ffd.cli.manual.pages import Manual
from ffd.cli.manual.rendering import render
from ffd.cli.manual.search import search
from ffd.errors import Refusal

ROOT = Path(__file__).parents[2]
POINTER = re.compile(r"(?:`|^ *(?:\$ )?)ffd docs ([a-z0-9][\w/#-]*)", re.MULTILINE)
LOGS = """\
# Task logs

See [the rules](../rules/logs.md#size), [`a[0]`](#search), [the
code](../../ffd/errors.py) and [Kueue](https://example.com/a.md).![picture](a.png)

## Search

```sh
# not a heading [or](link.md)
```

### Retries

Each retry has `its[own](log)`.

## Search

Mount /dev/shm.
"""
FILES = {
    "README.md": "# ffd\n",
    "docs/README.md": "# Index\n[a](../README.md) [b](how-to/logs.md)\n## Debug\n[c](how-to/logs.md#search)\n"
    "## Reference\n| [d](rules/logs.md), [e](../CONTRIBUTING.md) |\n",
    "docs/how-to/logs.md": LOGS,
    "docs/rules/logs.md": "# Log rules\n\n## Size\n\nA login is retried, whatever it costs.\n",
    "docs/rules/parts/logs.md": "A fragment\n",
}


@pytest.fixture
def small(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Manual:
    for name, text in FILES.items():
        (tmp_path / "tree" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "tree" / name).write_text(text)
    manual = Manual(tmp_path / "tree")
    monkeypatch.setattr(Manual, "installed", lambda: manual)
    return manual


def test_the_topics_follow_the_index(small, ffd):
    assert [line.strip() for line in ffd("docs").stdout.splitlines()[2:] if line] == [
        *("Start here:", "overview  logs"),
        *("Debug:", "logs"),
        *("Reference:", "rules/logs"),
    ]


def test_the_list_names_every_topic_on_two_screens(ffd):
    text = ffd("docs").stdout
    assert {page.topic for pages in Manual.installed().contents().values() for page in pages} <= set(text.split())
    assert len(text.splitlines()) <= 50
    assert max(map(len, text.splitlines())) <= 100


def test_the_list_starts_with_the_main_guides(ffd):
    first_group = ffd("docs").stdout.split("\n\n")[1]
    assert first_group.split() == [
        *("Start", "here:", "overview"),
        *("tutorial", "one-line", "multi-node", "datasets", "resume", "failures", "why-is-it-waiting"),
        *("helm", "slurm", "policy"),
    ]


@pytest.mark.parametrize(
    ("query", "topic"),
    [("multi-node", "multi-node"), ("distributed training", "multi-node"), ("dataset", "datasets")],
)
def test_a_common_word_finds_its_guide_first(query, topic):
    assert search(Manual.installed(), query)[0].topic.partition("#")[0] == topic


def test_links_become_commands_and_code_stays(small, ffd):
    text = ffd("docs", "logs").stdout
    assert "See the rules (`ffd docs rules/logs#size`), `a[0]` (`ffd docs logs#search`), the\n" in text
    assert "code (`ffd/errors.py` in ffd's source tree) and [Kueue](https://example.com/a.md).\n" in text
    assert text.endswith(LOGS[LOGS.index("## Search") :])


def test_a_section_includes_its_subsections(small):
    assert small.read("logs#search").endswith("### Retries\n\nEach retry has `its[own](log)`.\n")
    assert small.read("docs/how-to/logs.md#search-1") == "## Search\n\nMount /dev/shm.\n"
    assert small.read("logs#size") == small.read("rules/logs#size")


@pytest.mark.parametrize(
    ("query", "topics"),
    [
        ("How do I retry?", ["logs#retries", "rules/logs#size"]),
        ("/dev/shm", ["logs#search-1"]),
        ("LOGIN retries", ["rules/logs#size", "logs#retries"]),
        ("rerunning", ["logs#retries", "rules/logs#size"]),
        ("cos (.*", []),
    ],
)
def test_search_ranks_sections(small, query, topics):
    assert [match.topic for match in search(small, query)] == topics


def test_a_search_prints_the_next_command(small, ffd):
    assert ffd("docs", "--grep", "mount", "shm").stdout == (
        "ffd docs logs#search-1\n    Task logs > Search\n    Mount /dev/shm.\n"
    )


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["log"], 6, "did you mean logs?"),
        (["../README"], 6, "has no topic"),
        (["logs#nothing"], 6, "its sections are task-logs, search, retries, search-1"),
        (["logs#retr"], 6, "did you mean retries?"),
        (["shm"], 6, "`ffd docs --grep shm`"),
        (["--grep", "serch"], 6, "did you mean search?"),
        (["--grep", "zebra"], 6, 'does not mention "zebra"'),
        (["--grep", " "], 2, "expected a few words"),
        (["two", "words"], 2, "ffd docs --grep two words"),
    ],
)
def test_mistakes_are_explained(small, ffd, arguments, code, message):
    result = ffd("docs", *arguments)
    assert (result.exit_code, result.stdout) == (code, "")
    assert message in result.stderr


def test_an_installation_without_the_manual_says_so(tmp_path):
    with pytest.raises(Refusal, match="has no manual"):
        Manual(tmp_path)


def test_a_narrow_terminal_loses_no_text():
    command = "ffd run " + "--long " * 12 + "end"
    text = render(f"# Title\n\n```sh\n{command}\n```\n\n| A | B |\n|---|---|\n| {'x' * 50} | {'y' * 50} |\n", 40, False)
    assert f"\n    {command}\n" in text
    assert (text.count("x"), text.count("y"), text.count("\x1b")) == (50, 50, 0)


@pytest.mark.parametrize("pager", ['less "', "col | less"])
def test_a_pager_that_needs_a_shell_is_skipped(monkeypatch, pager):
    monkeypatch.setenv("PAGER", pager)
    assert not show_in_pager("text")


@pytest.mark.ci_cases(3)
@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize(
    ("pager", "is_printed"),
    [("false", True), ("/no/such/pager", True), ("true", False), ("sh -c 'kill -INT $PPID; exit 2'", False)],
)
def test_the_page_is_printed_if_the_pager_fails(tmp_path, pager, is_printed):
    primary, secondary = pty.openpty()
    env = {"HOME": str(tmp_path), "PATH": os.defpath, "PAGER": pager, "LINES": "2"}
    with open(primary, "rb", buffering=0) as screen, open(secondary, "wb", buffering=0) as terminal:
        command = [sys.executable, "-m", "ffd", "docs", "cli#ffd-version"]
        subprocess.run(command, cwd=ROOT, env=env, stdin=terminal, stdout=terminal, check=True)
        terminal.write(b"END\n")
        lines = list(iter(screen.readline, b"END\r\n"))
    assert (b"Usage: ffd version" in b"".join(lines)) == is_printed


def broken_pointers(manual: Manual, text: str) -> list[str]:
    broken = []
    for topic in sorted(set(POINTER.findall(text))):
        try:
            manual.read(topic)
        except Refusal:
            broken.append(topic)
    return broken


@pytest.mark.full
def test_every_pointer_leads_to_a_section(ffd):
    manual = Manual.installed()
    files = [*ROOT.glob("ffd/**/*.py"), *ROOT.glob("ffd/**/*.js"), *ROOT.glob("config/**/*.toml")]
    schema = json.dumps(json.loads(ffd("schema").stdout))
    assert "`ffd docs document#param`" in schema
    assert "](" not in schema
    assert broken_pointers(manual, "`ffd docs nothing`, `ffd docs cli#nothing`") == ["cli#nothing", "nothing"]
    assert broken_pointers(manual, "\n".join([schema, *(file.read_text() for file in files)])) == []
    assert broken_pointers(manual, "\n".join(manual.read(page.topic) for page in manual.pages.values())) == []


@pytest.mark.slow
def test_no_message_names_a_file_of_the_manual():
    """Users who have installed ffd have no docs/ directory. Docstrings and comments are for those who do."""
    for file in ROOT.glob("ffd/**/*.py"):
        if "docs/" in (source := file.read_text()) and file.parent.name not in ("manual", "_manual"):
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
            assert not [text for text in texts if re.search(r"docs/\S+\.md", text)], file


@pytest.mark.slow
@pytest.mark.process
def test_a_terminal_gets_formatted_text_in_the_pager(tmp_path):
    primary, secondary = pty.openpty()
    env = {"HOME": str(tmp_path), "PATH": os.defpath, "PAGER": f"cp /dev/stdin '{tmp_path}/paged'", "LINES": "10"}
    try:
        command = [sys.executable, "-m", "ffd", "docs", "tutorial"]
        subprocess.run(command, cwd=ROOT, env=env, stdin=secondary, stdout=secondary, check=True)
    finally:
        os.close(primary)
        os.close(secondary)
    text = (tmp_path / "paged").read_text()
    assert "\n    $ ffd " in text
    assert "```" not in text
