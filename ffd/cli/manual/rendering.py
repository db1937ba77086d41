"""Render Markdown for a terminal, so that nothing is cut off and examples can be copied."""

from rich.console import Console, ConsoleOptions, RenderResult
from rich.markdown import CodeBlock, Heading, Markdown, TableElement
from rich.padding import Padding
from rich.text import Text
from rich.theme import Theme

# These styles are readable on light and on dark backgrounds.
THEME = Theme({"markdown.code": "cyan"})
COLUMN_GAP = 3


class _Heading(Heading):
    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        yield Text(f"{'#' * int(self.tag[1:])} {self.text.plain}", style="bold")


class _Code(CodeBlock):
    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for line in self.text.plain.rstrip().splitlines():
            yield Text(f"    {line}", style="markdown.code", overflow="ignore", no_wrap=True)


class _Table(TableElement):
    """A table that becomes a list of paragraphs if its rows do not fit on one line."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        if self.header is None or self.header.row is None or self.body is None:
            return
        titles = [cell.content for cell in self.header.row.cells]
        rows = [[cell.content for cell in row.cells] for row in self.body.rows]
        widths = [max(map(len, column)) for column in zip(titles, *rows, strict=True)]
        if sum(widths) + COLUMN_GAP * len(widths) <= options.max_width:
            yield from super().__rich_console__(console, options)
            return
        for name, *cells in rows:
            yield Text.assemble(name, style="bold")
            for title, cell in zip(titles[1:], cells, strict=True):
                if cell:
                    yield Padding(Text.assemble((f"{title.plain}: ", "dim"), cell), (0, 0, 0, 4))


class _Page(Markdown):
    elements = Markdown.elements | {"heading_open": _Heading, "fence": _Code, "table_open": _Table}


def render(markdown: str, width: int, use_color: bool) -> str:
    console = Console(
        width=width, theme=THEME, force_terminal=use_color, color_system="standard" if use_color else None
    )
    with console.capture() as capture:
        console.print(_Page(markdown, hyperlinks=False), crop=False)
    return "".join(f"{line.rstrip()}\n" for line in capture.get().splitlines())
