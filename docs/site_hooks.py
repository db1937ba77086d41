"""MkDocs hooks that turn the repository's Markdown, which is written for GitHub, into a self-contained site.

The navigation is the order of the links in docs/README.md, with a section for each `##` heading. A bullet with a
label, such as `* Kubernetes: ...`, becomes a subsection. So does a link to another README.md in docs/, such as that of
the decision records, with the pages of that directory.

The pages that docs/README.md links to before its first section are the main guides. They also form the section "Start
here", and rank higher in the search.

A linked file outside docs/ is copied into the site. For example, `../CHANGELOG.md` becomes the page
`repository/CHANGELOG.md`, and `../ffd/core/events.py` becomes `repository/ffd/core/events.py.txt`, which a browser
displays.

The overview, which is the repository's README.md, is the home page. docs/README.md becomes the page `contents.md`.
"""

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parent
ROOT = DOCS.parent
INDEX = DOCS / "README.md"
RENAMED = {ROOT / "README.md": "index.md", INDEX: "contents.md"}
GROUP_LABEL = re.compile(r"\* ([\w ]+): ")
# Pages about ffd's history, internals and wire protocol rarely answer a user's question.
BACKGROUND = ("decisions/", "repository/", "reference/grpc.md", "contents.md", "invariants.md")
BACKGROUND_BOOST = 0.1
# These rank like the main guides, because the pages on their details have the same word in their titles.
TOPIC_GUIDES = ("how-to/kubernetes.md", "how-to/logs.md")
MAIN_GUIDE_BOOST = 3
LINK = re.compile(r"(?<=\]\()[^):#\s]+(?=[#)])")  # the path of a relative link
FENCE = re.compile(r"(^```.*?^```$)", re.MULTILINE | re.DOTALL)
# Where Python-Markdown differs from GitHub: (pattern, replacement).
DIALECT = [
    (r"^ {2,3}(?=\S)", "    "),  # A nested block is indented by four spaces.
    (r"^( {4}.*\n)(?=\d+\. )", r"\1\n"),  # A blank line ends it.
    (r"`[^`\n]*`", lambda code: code[0].replace(r"\|", "|")),  # Code in a table needs no escapes.
]
# Browsers refuse to load anything from another host, even if a page or a later version of the theme asks for it.
POLICY = """<meta http-equiv="Content-Security-Policy" content="default-src 'self' 'unsafe-inline' data:">"""


def site_path(path: Path) -> str:
    """Return the path that a file of the repository has in the site."""
    if path in RENAMED:
        return RENAMED[path]
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    return f"repository/{path.relative_to(ROOT).as_posix()}{'' if path.suffix == '.md' else '.txt'}"


def linked_files(page: Path, text: str) -> list[Path]:
    """Return the existing files that `text` links to, in order. MkDocs reports the links to missing files."""
    paths = ((page.parent / link).resolve() for link in LINK.findall(FENCE.sub("", text)))
    return [path for path in dict.fromkeys(paths) if path.is_file()]


def nav_entry(path: Path) -> str | dict[str, list[str]]:
    if path.name != "README.md" or not path.is_relative_to(DOCS):
        return site_path(path)
    text = path.read_text()
    pages = [page for page in linked_files(path, text) if page.parent == path.parent]
    return {text.partition("\n")[0].removeprefix("# "): [site_path(page) for page in (path, *pages)]}


def main_guides() -> list[Path]:
    """Return the pages that the introduction of the index links to, except the overview."""
    introduction = INDEX.read_text().partition("\n## ")[0]
    return [path for path in linked_files(INDEX, introduction) if path not in RENAMED]


def section_entries(lines: list[str]) -> list[object]:
    """Return the navigation entries for a section of the index, with a subsection for each labelled bullet."""
    entries: list[object] = []
    for line in lines:
        pages = [nav_entry(path) for path in linked_files(INDEX, line)]
        if label := GROUP_LABEL.match(line):
            entries.append({label[1]: pages})
        else:
            entries.extend(pages)
    return entries


def on_config(config: MkDocsConfig) -> None:
    """Build the navigation from the index."""
    config.nav = [{"Overview": "index.md"}, {"Contents": "contents.md"}]
    if guides := main_guides():
        config.nav.append({"Start here": [nav_entry(path) for path in guides]})
    for section in INDEX.read_text().split("\n## ")[1:]:
        title, *lines = section.splitlines()
        config.nav.append({title: section_entries(lines)})


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the files outside docs/ that a page links to, and rename the overview and the contents."""
    files.remove(files.src_uris["README.md"])
    for path, name in RENAMED.items():
        files.append(File.generated(config, name, abs_src_path=str(path)))
    pages = [Path(file.abs_src_path).resolve() for file in files.documentation_pages()]
    while pages:
        page = pages.pop()
        for path in linked_files(page, page.read_text()):
            if not path.is_relative_to(DOCS) and site_path(path) not in files.src_uris:
                files.append(File.generated(config, site_path(path), abs_src_path=str(path)))
                if path.suffix == ".md":
                    pages.append(path)


def with_title(block: str) -> str:
    """Show a code block's `file=NAME` as its title, and drop its other options, which are for the tests."""
    opening, _, rest = block.partition("\n")
    fence, *options = opening.split()
    titles = [f'title="{option.removeprefix("file=")}"' for option in options if option.startswith("file=")]
    return " ".join([fence, *titles]) + "\n" + rest


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Adapt a page's links, lists and code blocks to the site, and set its rank in the search."""
    source = Path(page.file.abs_src_path).resolve()
    if source in main_guides() or page.file.src_uri in TOPIC_GUIDES:
        page.meta["search"] = {"boost": MAIN_GUIDE_BOOST}
    elif page.file.src_uri.startswith(BACKGROUND):
        page.meta["search"] = {"boost": BACKGROUND_BOOST}

    def relink(link: re.Match[str]) -> str:
        target = (source.parent / link[0]).resolve()
        if not target.is_relative_to(ROOT):
            return link[0]
        return os.path.relpath(site_path(target), os.path.dirname(page.file.src_uri) or ".")

    parts = []
    for part in FENCE.split(markdown):
        if part.startswith("```mermaid"):
            continue  # Drawing it needs a script from another host. A table with the same content follows it.
        if part.startswith("```"):
            parts.append(with_title(part))
        else:
            for pattern, replacement in DIALECT:
                part = re.sub(pattern, replacement, part, flags=re.MULTILINE)
            parts.append(LINK.sub(relink, part))
    return "".join(parts)


def on_post_page(output: str, page: Page, config: MkDocsConfig) -> str:
    return output.replace("<head>", f"<head>{POLICY}", 1)
