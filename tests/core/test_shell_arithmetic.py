"""Test that no value of an expression runs a command through Bash arithmetic, and that other scripts still start."""

import json
import os
import subprocess
from pathlib import Path
from random import Random

import pytest

from ffd.compiler.script import compile_script
from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core import reports as rp
from ffd.core.spec_rules.arithmetic import arithmetic_error
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import from_yaml, nodes, submit

HIDDEN_COMMAND = "PATH[$(touch ran)1]"
ARITHMETIC = [
    '[[ "@" -gt 3 ]]',
    '[[ -n x && 3 -le "@" ]]',
    "echo $(( 4 - @ ))",
    'echo "$(( (1 + 2) * (3 + @) ))"',
    "(( @ > 1 ))",
    "echo $(( $(echo 1) + @ ))",
    'echo "$(echo $(( @ )))"',
    '[[ "$(echo 1)" -gt "@" ]]',
    'cat <<EOF\ntext\nEOF\nlet n="@"',
    "for ((i = 0; i < @; i++)); do :; done",
    'echo "$[ @ ]"',
    'true; let "n = @"',
    'declare -i n="@"',
    'list=(a b); echo "${list[@]}"',
    "list[@]=a",
    "declare -A map; list[@]=a",
    'declare -A map; list=(a); echo "${map[${list[@]}]}"',
    'text=abc; echo "${text:1:@}"',
    "cat <<EOF\n$(( @ ))\nEOF",
]
PLAIN = [
    '[ "@" -gt 3 ]',
    '[[ "@" == 3 ]]',
    '[[ 1 -gt 0 && "@" == a ]]',
    '[[ 1 -gt 0 ]] && echo "@" -gt 3',
    'echo $((1 + 2)) "@"',
    'echo let "@"',
    'echo "${unset:-@}"',
    'declare -A map; echo "${map[@]}"',
    'declare -r -A other=([a]=1) map; echo "${map[@]}"',
    'declare -A map; map["@"]=1',
    'echo "list[@]"',
    "cat <<EOF\nrows[@]\nEOF",
    "# $(( @ ))",
    'echo $(( $(echo "@" | wc -c) + 1 ))',
    'echo $(( `echo "@" | wc -c` + 1 ))',
    '[[ $(wc -c <<< "@") -gt 3 ]]',
    'declare -i n=$(wc -c <<< "@")',
    'echo "import x; table[@] = 1"',
    'echo "a; let me see" "@"',
    "echo '$[' \"@\"",
    "declare -A map; echo $(( ${map[@]} + 1 ))",
    "cat <<EOF\nlet name = '@';\nEOF",
    "cat <<EOF\n\\$(( @ ))\nEOF",
    'cat <<EOF\n$(( $(echo "@" | wc -c) ))\nEOF',
]


def compiled(script: str) -> str:
    return compile_script(script.replace("@", "${{ params.n }}")).text


def runs_command(script: str, env: dict[str, str], directory: Path) -> bool:
    subprocess.run(["bash", "-c", script], cwd=directory, env=os.environ | env, capture_output=True, check=False)
    return (directory / "ran").exists()


@pytest.mark.parametrize("script", ARITHMETIC + PLAIN)
def test_text_is_refused_exactly_where_bash_would_run_it(script: str, tmp_path: Path) -> None:
    env = {"FFD_EXPR_0": HIDDEN_COMMAND}
    assert bool(arithmetic_error(compiled(script), env)) == (script in ARITHMETIC)
    assert runs_command(compiled(script), env, tmp_path) == (script in ARITHMETIC)


@pytest.mark.parametrize("value", ["3", "-3", " 08 ", "2*8", "0x1f", "16#ff", "1e-05", "(1 << 4) - 1", "true", ""])
def test_numbers_and_operators_pass(value: str) -> None:
    assert not arithmetic_error(compiled("echo $(( @ ))"), {"FFD_EXPR_0": value})


@pytest.mark.parametrize("use", ["(( map[@]++ ))", "(( map[@]=1 ))", 'let "map[@] += 1"', '[[ "map[@]" -gt 0 ]]'])
def test_a_key_that_bash_may_expand_again_cannot_hide_a_command(use: str, tmp_path: Path) -> None:
    script = compiled(f"declare -A map; {use}")
    for value in ("$(touch ran)", "`touch ran`", "a],other,map[a"):
        assert "key of a Bash map" in arithmetic_error(script, {"FFD_EXPR_0": value})
    for value in ("other", "org/model-7b v1.2"):
        assert not arithmetic_error(script, {"FFD_EXPR_0": value})
        assert not runs_command(script, {"FFD_EXPR_0": value, "other": HIDDEN_COMMAND}, tmp_path)


def test_no_accepted_value_reaches_another_variable(tmp_path: Path) -> None:
    rng = Random(0)
    pieces = ["other", "1", "0x", "#", "+", " ", "(", ")", ",", "[", "]", "$", "true", "\n", "."]
    values = {"".join(rng.choices(pieces, k=rng.randint(1, 4))) for _ in range(1_000)}
    script = compiled("(echo $(( @ )))")
    accepted = [value for value in sorted(values) if not arithmetic_error(script, {"FFD_EXPR_0": value})]
    assert len(accepted) > 50
    env = {"other": HIDDEN_COMMAND} | {f"VALUE_{number}": value for number, value in enumerate(accepted)}
    assert not runs_command(f'for name in "${{!VALUE_@}}"; do FFD_EXPR_0=${{!name}}; {script}; done', env, tmp_path)
    assert runs_command(script, env | {"FFD_EXPR_0": "other"}, tmp_path)


@pytest.mark.parametrize("has_roles", [False, True])
@pytest.mark.parametrize("value", ["3", HIDDEN_COMMAND])
def test_a_task_with_text_in_arithmetic_fails_before_it_starts(value: str, has_roles: bool) -> None:
    task: dict[str, object] = {"run": "echo $(( ${{ params.n }} + 1 ))"}
    if has_roles:
        task = {"roles": {"first": {"run": "true"}, "second": task}}
    spec = from_yaml(json.dumps({"params": {"n": "1"}, "tasks": {"t": task}}))
    decision = step(State(), [rp.InventoryReported(nodes(4)), submit(spec, {"n": value})], 1)
    launches = [effect.for_rank(int(has_roles)) for effect in decision.effects if isinstance(effect, ef.Launch)]
    causes = [event.cause for event in decision.events if isinstance(event, ev.AttemptEnded)]
    if value == "3":  # The script and its variable are those of earlier releases, so the cache key is too.
        assert [(each.script, each.env["FFD_EXPR_0"]) for each in launches] == [("echo $(( ${FFD_EXPR_0} + 1 ))", "3")]
    else:
        assert not launches
        assert [cause and "in Bash arithmetic" in cause.message for cause in causes] == [True]
