"""Test the search for the files that a command uses."""

import random

import pytest

from ffd.portable.command_words import parse_command, parse_imports
from ffd.portable.program_files import TEXTS_COUNT, has_name, program_files, shell_scripts, used_files

PROJECT = {
    "job.sh": b"python tools/train.py --config=conf.yaml  \n# sh old.sh",
    "old.sh": b"true",
    "conf.yaml": b"lr: 1",
    "tools/train.py": b"import os, sys\nimport helper\nfrom data import loader\nfrom pkg.net import Net",
    "tools/helper.py": b"import train",
    "data/loader.py": b"pass",
    "src/pkg/net.py": b"pass",
    "unused.py": b"pass",
    "a.out": b"\x7fELF\0 unused.py",
}


def test_scripts_imports_and_configuration_are_followed() -> None:
    assert set(program_files("bash job.sh; ./a.out", PROJECT.get)) == set(PROJECT) - {"old.sh", "unused.py", "a.out"}
    assert set(program_files("python -m data.loader", PROJECT.get)) == {"data/loader.py"}
    assert set(shell_scripts("bash job.sh", PROJECT.get)) == {"job.sh"}


def test_the_search_is_limited() -> None:
    assert len(shell_scripts("sh a.sh", lambda path: f"sh a{path}".encode())) == TEXTS_COUNT


@pytest.mark.parametrize(
    ("text", "is_found"), [("'out/a.pt'", True), ("-o=a.pt.", True), ("data.pt", False), ("a.pth", False)]
)
def test_only_whole_names_count(text: str, is_found: bool) -> None:
    assert has_name(text, "a.pt") == is_found


def test_any_text_can_be_searched() -> None:
    pieces = [
        *"()'\"#$;,.>\n\t\0/*",
        *["cd", "popd", "make", "-C", "-f", "-m", "import", "from", "sh", "..", "job.sh", "a:", "cp"],
        *" " * 9,
    ]
    generator = random.Random(1)
    for _ in range(500):
        text = "".join(generator.choices(pieces, k=20))
        files = dict.fromkeys(("job.sh", "Makefile", "sh.py"), text.encode())
        assert used_files(parse_command(f"sh job.sh -m sh; make; {text}"), files.get).keys() == files.keys()


@pytest.mark.parametrize(
    ("script", "path", "role"),
    [
        ("eval.sh epoch=3-step=500.ckpt", "epoch=3-step=500.ckpt", "argument"),
        ("eval.sh --weights=epoch=3-step=500.ckpt", "epoch=3-step=500.ckpt", "argument"),
        ('echo "n=$(wc -c < epoch=3-step=500.ckpt)"', "epoch=3-step=500.ckpt", "argument"),
        ('cat "my data.txt"', "my data.txt", "argument"),
        ("cat my\\ data,1.txt", "my data,1.txt", "argument"),
        ("diff <(sort 'a b.txt') c", "a b.txt", "argument"),
        ("date >| 'a b.txt'", "a b.txt", "redirection"),
        ("python3 -W ignore train.py", "train.py", "program"),
        ("torchrun --nnodes 2 train.py a.py", "train.py", "program"),
        ("bash -euo pipefail job", "job", "script"),
        ("srun bash -lc 'cd src; python a.py'", "src/a.py", "program"),
        ("(cd a; true); (cd b; (true); cat c.txt)", "b/c.txt", "argument"),
        ("cd a; case x in x) true;; esac; cd -; cat c.txt", "c.txt", "argument"),
        ("python - <<E\nif 1 > a.txt: cd x\nE", "a.txt", "argument"),
        ("cat <<E\ncd src\nE\npython a.py", "a.py", "program"),
        ("sh <<E\npython a.py\nE", "a.py", "program"),
        ("python -c \"read('a.parquet')\"", "a.parquet", "argument"),
    ],
)
def test_a_path_is_read_as_the_shell_reads_it(script: str, path: str, role: str) -> None:
    assert {word.path: word.role for word in parse_command(script)}[path] == role


@pytest.mark.parametrize("statement", ["import a.b, c", "from a import b as c", "from . import (a,\n b)"])
def test_a_lazy_import_names_the_same_modules(statement):
    eager = list(parse_imports(statement, ""))
    assert eager and list(parse_imports(f"lazy {statement}", "")) == eager
