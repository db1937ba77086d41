"""The `ffd docs` command."""

import shlex
import shutil
import sys

import click

from ffd.cli import output
from ffd.cli.manual.pager import show_in_pager
from ffd.cli.manual.pages import Manual
from ffd.cli.manual.search import Match, search, vocabulary
from ffd.core.text import did_you_mean
from ffd.display import terminal
from ffd.errors import Refusal

MATCHES_COUNT = 10
QUERY_CHARS = 200
LINE_CHARS = 120
CONTENTS_CHARS = 100


def _complete_topic(ctx: click.Context, param: click.Parameter, start: str) -> list[str]:
    return [page.topic for page in Manual.installed().pages.values() if page.topic.startswith(start)]


@click.command()
@click.argument("words", nargs=-1, metavar="[TOPIC]", shell_complete=_complete_topic)
@click.option("--grep", "query", metavar="WORDS", help="List the sections that match these words best.")
def docs(words: tuple[str, ...], query: str | None) -> None:
    """List, print and search the manual.

    \b
      ffd docs                       list the topics
      ffd docs tutorial              print a page
      ffd docs document#task         print one section
      ffd docs --grep out of memory  search all pages

    A terminal gets formatted text in $PAGER, and a pipe gets Markdown. No daemon or network is needed.
    """
    manual = Manual.installed()
    if query is not None:
        _search(manual, " ".join((query, *words)))
    elif len(words) > 1:
        raise click.UsageError(f"expected one topic; to search, run: ffd docs --grep {shlex.join(words)}")
    elif words:
        _show(_formatted(manual.read(words[0])))
    else:
        _show(_contents(manual))


def _contents(manual: Manual) -> str:
    """List each group's topics in rows, with as many columns as fit."""
    groups = {title: [page.topic for page in pages] for title, pages in manual.contents().items()}
    line_chars = min(terminal.columns(sys.stdout) or CONTENTS_CHARS, CONTENTS_CHARS)
    lines = [
        "Print a page with `ffd docs TOPIC`, or search with `ffd docs --grep WORDS`.",
        "`ffd docs index` describes the topics.",
    ]
    for title, topics in groups.items():
        lines += ["", f"{title}:", *_in_columns(topics, line_chars)]
    return "\n".join(lines) + "\n"


def _in_columns(topics: list[str], line_chars: int) -> list[str]:
    """Arrange topics in as many columns as fit in a line. Each column is as wide as its longest topic."""
    widths: list[int] = []
    for count in range(len(topics), 0, -1):
        widths = [max(map(len, topics[column::count])) for column in range(count)]
        if sum(widths) + 2 * count <= line_chars:
            break
    cells = [f"  {topic:{widths[index % len(widths)]}}" for index, topic in enumerate(topics)]
    return ["".join(cells[start : start + len(widths)]).rstrip() for start in range(0, len(cells), len(widths) or 1)]


def _search(manual: Manual, query: str) -> None:
    if not query.strip() or len(query) > QUERY_CHARS:
        raise click.BadParameter(f"expected a few words, of at most {QUERY_CHARS} characters", param_hint="--grep")
    matches = search(manual, query)
    if not matches:
        similar = did_you_mean(query.lower(), vocabulary(manual))
        hint = f"{similar} try another word, or list the topics with `ffd docs`".strip()
        raise Refusal(f'the manual does not mention "{query}"', code="not_found", hint=hint)
    width = min(terminal.columns(sys.stdout) or LINE_CHARS, LINE_CHARS) - 4
    entries = [
        f"ffd docs {match.topic}\n    {terminal.fit(match.title, width)}\n    {_excerpt(match, width)}".rstrip() + "\n"
        for match in matches[:MATCHES_COUNT]
    ]
    _show("".join(entries))
    if len(matches) > MATCHES_COUNT:
        terminal.say(
            f"these are the best {MATCHES_COUNT} of {len(matches)} sections; another word may find better ones"
        )


def _excerpt(match: Match, width: int) -> str:
    """Shorten the matching line, keeping the word that was found."""
    start = min(match.column - width // 3, len(match.line) - width + 1)
    if start <= 1:
        return terminal.fit(match.line, width)
    return terminal.fit(f"…{match.line[start:]}", width)


def _formatted(markdown: str) -> str:
    if not sys.stdout.isatty():
        return markdown
    from ffd.cli.manual.rendering import render  # A pipe does not wait for rich's imports.

    return render(markdown, min(terminal.columns(sys.stdout), LINE_CHARS), terminal.use_color(sys.stdout))


def _show(text: str) -> None:
    """Print the text, through a pager if it does not fit the terminal."""
    is_long = sys.stdout.isatty() and text.count("\n") >= shutil.get_terminal_size().lines
    if not (is_long and show_in_pager(text)):
        output.write(text)
