"""Find the files and modules that a shell command names. Nothing here reads a file; `program_files` does that.

    cd src && python train.py --config=a.yaml > log.txt; python -m pkg.report

    text          role          directory
    train.py      program       src
    a.yaml        argument      src
    log.txt       redirection   src
    pkg.report    module        src

Quotes are ignored, so the command inside `sh -c '...'` is read too. Variables are not expanded.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

SHELL_SUFFIXES = (".sh", ".bash", ".zsh", ".sbatch", ".slurm", ".mk")
CODE_SUFFIXES = (*SHELL_SUFFIXES, ".py", ".ipynb", ".R", ".jl", ".js", ".lua", ".pl", ".m", ".sql")
SETTINGS_SUFFIXES = (".yaml", ".yml", ".toml", ".ini", ".cfg", ".conf", ".gin", ".jsonnet")
MAKEFILES = ("GNUmakefile", "makefile", "Makefile")
NAMES_COUNT = 20  # of one import statement
PATH_CHARS = 1_000
REMEMBERED_COUNT = 32  # Each item of a fan-out has the same script.

COMMENT = re.compile(r"""^[ \t]*#.*|[ \t]#+[^"'#\n]*$""", re.MULTILINE)
WORD = re.compile(r"[\w./+@%$-]+|[()]")
_IMPORT = re.compile(
    r"""(?:^|;|-c ["']?)[ \t]*(?:from[ \t]+([\w.]+)[ \t]+)?import\b[ \t]*(\([^()]*\)|[\w.,* \t]*)""", re.MULTILINE
)
_MAKE = re.compile(r"(?<![\w.-])g?make(?![\w.=/-])([^\n;&|>]*)")
_MAKE_OPTION = re.compile(r" -([Cf]) *(\S+)")
_START = r"(?:^|[;&|])[ \t]*(?:(?:exec|srun)\ +)*"
# The text that precedes a word of each role. The last matching rule wins, and any other word is an "argument".
_PREFIXES = {
    "module_or_path": r"(?<!\S)(?:-m|--module)\ +",
    # The file that an interpreter or a launcher runs.
    "program": r"""(?:^|[;&|(])[ \t]*(?:(?:\w+=[^\s;&|(]*|exec|time|nohup|env|then|do|timeout\ \w+|uv\ run)[ \t]+)*
        (?:(?:python[\d.]*|bash|sh|Rscript|julia|node)(?:\ +-[uBOex]+)*\ +
        |(?:torchrun|deepspeed|accelerate\ launch)(?:\ +[^\s;&|]+){0,20}?\ +(?=["']?[\w./-]+\.(?:py|sh)\b)
        |(?=\./))""",
    # A command that is a path, such as `bin/tool`.
    "executable": rf"""{_START}(?=["']?[\w.-]*/)""",
    # `./job` and `bash -l job`, but not `sbatch job`.
    "script": rf"{_START}(?:(?:(?:/usr)?(?:/bin/)?(?:ba|z)?sh|source|\.)(?:\ +-\w+)*\ +|(?=\.\.?/))",
    "module": r"\b(?:python[\d.]*|torchrun)(?:\ +-[^\s;&|]{1,100}){0,20}?\ +-m\ +",
    "directory": r"(?<![\w./-])(?:cd|pushd)\ +",
    # The value of an option such as --out, or the last argument of a command such as cp.
    "output": r"""(?<!\S)-o\ +
        |(?:\b|_)(?:out|output|save|log|logfile|results?|error|dest|checkpoint|ckpt)
         (?:[-_](?:file|path|to|name))?(?:=|\ +)
        |(?<![\w./-])(?:cp|mv|ln|tee|touch|rsync|curl|wget|sed\ +-i\S{0,8})(?=\ )
         (?:(?!\ -o\ |\ --out|\d?>)[^\n;&|]){0,500}\ (?=["']?[\w./$](?!>))""",
    "redirection": r">\|?[ \t]*",
}
WRITTEN = ("output", "redirection")
_RULES = {role: re.compile(rf"""(?:{prefix})["']?""", re.MULTILINE | re.VERBOSE) for role, prefix in _PREFIXES.items()}


class Word(NamedTuple):
    """A word that may name a file or a Python module."""

    text: str
    role: str = "argument"  # a key of `_PREFIXES`, "import" or "makefile"
    directory: str = ""  # where `cd` has led, relative to the working directory
    targets: tuple[str, ...] = ()  # of a Makefile

    @property
    def path(self) -> str:
        return join_path(self.directory, self.text)


@lru_cache(REMEMBERED_COUNT)
def parse_command(command: str, directory: str = "", all_words: bool = False) -> tuple[Word, ...]:
    """Return the words of a command or a shell script that may name files or modules, if it starts in `directory`.

    An argument needs a dot or a slash, unless `all_words` is set.
    """
    command = COMMENT.sub("", command)
    roles = {match.end(): role for role, rule in _RULES.items() for match in rule.finditer(command)}
    make_arguments = {match.start(1): match[1] for match in _MAKE.finditer(command)}
    words: list[Word] = []
    outer_directories = []  # `)` and `popd` return to these.
    for match in WORD.finditer(command):
        text, role = match[0], roles.get(match.start(), "argument")
        if text in ("(", "pushd"):
            outer_directories.append(directory)
        elif text in (")", "popd") and outer_directories:
            directory = outer_directories.pop()
        elif "$" in text:
            continue
        elif role == "directory":
            directory = join_path(directory, text)[:PATH_CHARS]
        elif match.end() in make_arguments:
            words += _makefiles(make_arguments[match.end()], directory)
        elif all_words or role != "argument" or may_be_path(text):
            words.append(Word(text, role, directory))
    words += parse_imports(command, directory)
    return tuple(dict.fromkeys(words))


def parse_imports(code: str, directory: str) -> Iterator[Word]:
    """Yield what Python code imports. `from a import b as c` gives `a.b`, although `b` may be no module."""
    for package, names in _IMPORT.findall(COMMENT.sub("", code)):
        if package and not package.endswith("."):
            package += "."
        for name in names.strip("() \t\n,").split(",")[:NAMES_COUNT]:
            yield Word(package + name.strip().partition(" ")[0], "import", directory)


def _makefiles(arguments: str, directory: str) -> list[Word]:
    """Return the files that `make` may read."""
    options = dict(_MAKE_OPTION.findall(arguments))
    others = _MAKE_OPTION.sub("", arguments).split()
    targets = tuple(word.rstrip(")'\"") for word in others if word[0].isalpha() and "=" not in word)
    names = [options["f"]] if "f" in options else MAKEFILES
    return [Word(join_path(options.get("C", ""), name), "makefile", directory, targets) for name in names]


def may_be_path(text: str) -> bool:
    """Return whether a word has a dot or a slash, and is not a number."""
    return ("." in text or "/" in text) and bool(text.strip("-+.e0123456789"))


def is_source(path: str) -> bool:
    """Return whether `path` names code or settings. People edit such files, whereas tasks write data."""
    name = posixpath.basename(path)
    if name.endswith(".json"):
        return "config" in name or "cfg" in name
    return name.endswith(CODE_SUFFIXES + SETTINGS_SUFFIXES) or name in MAKEFILES


def without_outputs(words: tuple[Word, ...]) -> list[Word]:
    """Leave out each mention of a file that the command writes."""
    written = {word.path for word in words if word.role in WRITTEN}
    return [word for word in words if word.path not in written or word.role in ("module", "import")]


def join_path(*parts: str) -> str:
    return posixpath.normpath(posixpath.join(*parts))
