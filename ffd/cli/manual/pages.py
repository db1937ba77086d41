"""Find the manual's pages and sections, and name them as topics.

A topic is a file's stem with an optional anchor. If two files share a stem, the guide gets it:

    how-to/backup.md#restore    backup#restore
    reference/kubernetes.md     reference/kubernetes

A wheel has the pages in `ffd/_manual` (see docs/wheel_hook.py). A source tree has them at the same paths from its root.
"""

import posixpath
import re
import shlex
from collections import Counter
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path, PurePosixPath

import ffd
from ffd.core.text import did_you_mean
from ffd.errors import Refusal

INDEX = "docs/README.md"
OUTSIDE_DOCS = {"README.md": "overview", "CHANGELOG.md": "changelog"}  # path -> topic
FIRST_GROUP = "Start here"

_FENCE = r"^ *```.*?^ *```$"
_HEADING = re.compile(rf"{_FENCE}|^(?P<marks>#+) (?P<title>[^\n]+)", re.MULTILINE | re.DOTALL)
# Code comes first, so that text in it is never taken for a link.
_LINK = re.compile(
    rf"{_FENCE}|`[^`\n]*`|(?P<image>!?)\[(?P<text>(?:`[^`]*`|[^][`])*)\]\((?P<target>[^):\s]+)\)",
    re.MULTILINE | re.DOTALL,
)


@dataclass(frozen=True)
class Section:
    """A heading and the text up to the next heading."""

    level: int
    title: str
    anchor: str
    text: str  # starts with the heading


@dataclass(frozen=True)
class Page:
    path: str  # from the root of the source tree
    topic: str
    file: Path

    @cached_property
    def sections(self) -> list[Section]:
        """Split the page at its headings, which get the anchors that GitHub gives them."""
        text = self.file.read_text(encoding="utf-8")
        headings = [match for match in _HEADING.finditer(text) if match["title"]]
        ends = [match.start() for match in headings[1:]] + [len(text)]
        seen: Counter[str] = Counter()
        sections = []
        for heading, end in zip(headings, ends, strict=False):
            slug = re.sub(r"[^\w -]", "", heading["title"].lower()).replace(" ", "-")
            anchor = f"{slug}-{seen[slug]}" if seen[slug] else slug
            seen[slug] += 1
            sections.append(Section(len(heading["marks"]), heading["title"], anchor, text[heading.start() : end]))
        return sections

    @property
    def title(self) -> str:
        return self.sections[0].title

    def text(self, anchor: str = "") -> str | None:
        """Return the page, or one section with its subsections. Return None if no section has the anchor."""
        if not anchor:
            return "".join(section.text for section in self.sections)
        for index, first in enumerate(self.sections):
            if first.anchor == anchor:
                text = first.text
                for section in self.sections[index + 1 :]:
                    if section.level <= first.level:
                        break
                    text += section.text
                return text
        return None

    def linked_path(self, link: str) -> str:
        """Return the path of the file that a link on this page leads to."""
        name = link.partition("#")[0]
        return posixpath.normpath(posixpath.join(posixpath.dirname(self.path), name)) if name else self.path


class Manual:
    """The pages below a directory that is laid out as the source tree is."""

    def __init__(self, root: Path) -> None:
        found = [path.relative_to(root).as_posix() for path in root.glob("docs/**/*.md") if path.parent.name != "parts"]
        if INDEX not in found:
            raise Refusal("this installation of ffd has no manual", code="not_found", hint="install ffd again")
        found.sort(key=lambda path: (not path.startswith("docs/how-to/"), path))
        topics = {topic: path for path, topic in OUTSIDE_DOCS.items() if (root / path).exists()}
        for path in found:
            stem = _stem(path)
            topics[_without_affixes(path) if stem in topics else stem] = path
        self.pages = {path: Page(path, topic, root / path) for topic, path in topics.items()}

    @classmethod
    def installed(cls) -> Manual:
        package = Path(ffd.__file__).parent
        return cls(package / "_manual" if (package / "_manual").is_dir() else package.parent)

    def contents(self) -> dict[str, list[Page]]:
        """Group the pages by the headings of the index. The first group has the pages that its introduction names."""
        index = self.pages[INDEX]
        introduction, *sections = index.sections
        groups = {section.title: self._linked_pages(index, section) for section in sections}
        first = self._linked_pages(index, introduction)
        return {title: pages for title, pages in ({FIRST_GROUP: first} | groups).items() if pages}

    def _linked_pages(self, page: Page, section: Section) -> list[Page]:
        paths = [page.linked_path(link["target"]) for link in _LINK.finditer(section.text) if link["target"]]
        return [self.pages[path] for path in dict.fromkeys(paths) if path in self.pages]

    def read(self, topic: str) -> str:
        """Return the Markdown of a page or section, with the command that follows each link.

        A path such as `docs/how-to/logs.md` is also accepted, because comments and earlier releases name pages so.
        """
        name, _, anchor = topic.lower().partition("#")
        name = _without_affixes(name)
        named = [page for page in self.pages.values() if name in (page.topic, _without_affixes(page.path))]
        named += [page for page in self.pages.values() if name == _stem(page.path)]
        if not named:
            similar = did_you_mean(name, [page.topic for page in self.pages.values()], most=3)
            hint = f"{similar} `ffd docs` lists the topics, and `ffd docs --grep {shlex.quote(name)}` searches them"
            raise Refusal(f'the manual has no topic "{name}"', code="not_found", hint=hint.strip())
        for page in named:
            if text := page.text(anchor):
                return self._with_commands(page, text).rstrip() + "\n"
        anchors = [section.anchor for section in named[0].sections]
        close = [known for known in anchors if anchor in known]
        hint = f"did you mean {' or '.join(close)}?" if close else f"its sections are {', '.join(anchors)}"
        raise Refusal(f'{name} has no section "{anchor}"', code="not_found", hint=hint)

    def _with_commands(self, page: Page, text: str) -> str:
        def replace(link: re.Match[str]) -> str:
            if not link["target"]:
                return link[0]
            if link["image"]:
                return ""
            path = page.linked_path(link["target"])
            if path not in self.pages:
                return f"{link['text']} (`{path}` in ffd's source tree)"
            _, mark, anchor = link["target"].partition("#")
            return f"{link['text']} (`ffd docs {self.pages[path].topic}{mark}{anchor}`)"

        return _LINK.sub(replace, text)


def without_links(text: str) -> str:
    """Replace each link with its text."""
    return _LINK.sub(lambda link: link["text"] if link["target"] else link[0], text)


def _without_affixes(path: str) -> str:
    return path.removeprefix("docs/").removesuffix(".md")


def _stem(path: str) -> str:
    """Return a page's short name. A README.md is named after its directory."""
    if path == INDEX:
        return "index"
    file = PurePosixPath(path)
    return file.parent.name if file.name == "README.md" else file.stem
