"""The warnings about commands that lose their options, and the scripts that must get none."""

import json
import random
import subprocess
import textwrap

import pytest

from ffd.compiler.source import compile_source
from ffd.portable.cut_off_commands import find_cut_offs, script_file_warnings
from ffd.portable.shell_commands import ShellScript


def warnings(script: str, style: str = "|", fields: str = "") -> list[tuple[int, str]]:
    """Return the line in `script`, counting from 1, and the message of each warning."""
    source = f"tasks:\n  t:\n    run: {style}\n{textwrap.indent(script, ' ' * 6)}\n    {fields}\n"
    compiled = compile_source(source.encode(), "w.yaml", allows_mistakes=True)
    assert compiled.spec is not None, compiled.faults
    return [(warning.line - 3, warning.message) for warning in compiled.warnings]


@pytest.mark.parametrize(
    ("style", "script", "line", "says"),
    [
        (">-", "train --lr 1\n# --amp\n--epochs 3", 2, "also hides"),
        ("&a >", "train '#' --lr 1  # low\n--epochs 3", 1, "also hides"),
        (">", "# first try\n# again\ntrain", 1, "also hides"),
        (">", "train \\\n--epochs 3", 1, "makes a space"),
        (">", "train --a-b\n  --epochs 3\n  --amp", 2, "`--epochs` starts a new command"),
        (">", "train\n--lr 1\n\n--epochs 3\n--amp", 4, "`--epochs` starts a new command"),
        ("|", "other --epochs 1\ntrain \\\n  --lr 1\n  --epochs 3 \\\n  --amp", 4, "`--epochs` starts"),
        ("|", "train ${{ 1 + 1 }}\n  trainer.epochs=3", 2, "`trainer.epochs` starts"),
        ("|", "train \\\n  # amp=true \\\n  epochs=3", 2, "this comment ends"),
        ("|", "train \\\n# --amp \\\n--epochs 3", 2, "this comment ends"),
        ("|", "train \\ \n  --epochs 3", 1, "does not continue"),
        ("|", "train \\  # the model\n  epochs=3", 1, "does not continue"),
        ("|", "# train \\\n--epochs 3", 2, "`--epochs` starts"),
    ],
)
def test_a_cut_off_command_is_named_once_at_its_line(style, script, line, says):
    [(found_line, message)] = warnings(script, style)
    assert found_line == line and says in message


@pytest.mark.parametrize(
    ("style", "script"),
    [
        (">", "train\n--epochs 3  # enough\n# --amp"),
        (">", "train '\n# text'\n--epochs ${#list} a\\ b"),
        (">", "# first\n\ntrain\n--epochs 3"),
        ("&script |", "prepare\ntrain"),
        ("!!str >", "train\n--epochs 3"),
        ("|", "args=(\n  --lr 1  # it's low\n  --amp\n)\ntrain"),
        ("|", "case $1 in\n  -h|--help) usage;;\n  --amp)\n    amp=1\n    ;;\n  -x) ;;\nesac"),
        ("|", "cat <<E > args\n--lr 1\nE\ncat <<-'F'\n\t--amp\n\tF"),
        ("|", 'args="\n--lr $(echo ")")\n--amp"'),
        ("|", "if [[ -f a &&\n  -f b ]]; then :; fi\n(( a\n-b ))"),
        ("|", "train \\\n  --lr 1 \\\n  # --amp\nreport"),
        ("|", "train \\\n  `# --amp` \\\n  --lr 1"),
        ("|", "train |\n  # the log\n  tee log"),
    ],
)
def test_a_right_script_gets_no_warning(style, script):
    assert warnings(script, style) == []


def test_the_script_of_the_torchrun_launcher_may_start_with_options():
    assert warnings("# two\n--max-restarts 2 train.py", fields="gang: {replicas: 2, launcher: torchrun}") == []


def test_an_anchor_does_not_hide_joined_lines():
    assert [message for _, message in warnings("prepare\ntrain", "&a")] == [
        "YAML joins the lines of this script into one"
    ]


def test_a_field_of_awk_is_no_variable_reference():
    assert warnings("awk -v COL=$COL '{print $(COL)}'", fields="env: {COL: 2}") == []
    assert len(warnings("awk 1 $(COL)", fields="env: {COL: 2}")) == 1


@pytest.mark.parametrize(
    ("command", "count"),
    [
        (["sh", "-c", "train 2>&1 | tee log"], 1),
        (["bash", "-c", "train\n  --epochs 3"], 1),
        (["bash", "-eo", "pipefail", "-c", "train | tee log"], 0),
        (["bash", "-c", "set -o pipefail; train | tee log"], 0),
        (["bash", "-c", "train | tee log; exit ${PIPESTATUS[0]}"], 0),
        (["sh", "-c", "echo 1 | tee log; train '| tee'"], 0),
        (["train", "a | tee b"], 0),
    ],
)
def test_the_script_of_a_shell_command_is_checked(command, count):
    compiled = compile_source(
        json.dumps({"tasks": {"t": {"command": command}}}).encode(), "w.json", allows_mistakes=True
    )
    assert compiled.spec is not None and len(compiled.warnings) == count


def test_only_a_shell_script_is_checked_as_one():
    assert "in line 2 of a.sh" in script_file_warnings("a.sh", "train\n--amp")[0]
    assert script_file_warnings("a", "#!/usr/bin/env python\nx = (a\n-b)\n-c") == []


@pytest.mark.process
def test_a_warning_comes_exactly_if_bash_drops_an_option():
    chance = random.Random(1)
    for _ in range(40):
        ends = chance.choices([" \\\n", "\n", " \\ \n", " \\ # why\n", " \\\n  # --off \\\n"], [12, 1, 1, 1, 1], k=3)
        script = "echo" + "".join(f"{end}  --o{number}" for number, end in enumerate(ends))
        printed = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=False).stdout
        assert bool(find_cut_offs(script)) == (printed != "--o0 --o1 --o2\n"), script


def test_any_text_can_be_split():
    chance = random.Random(2)
    pieces = [*"\\'\"`$(){}#<>;&|= \n\r\t-a", "<<", "${{", "[[", "case a in", "esac", "$'", "\n--a"]
    for _ in range(3_000):
        find_cut_offs("".join(chance.choices(pieces, k=12)) + "\n--a")
    for piece in pieces:
        assert len(ShellScript(piece * 2_000).commands) <= 2_000
