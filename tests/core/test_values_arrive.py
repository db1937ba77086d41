"""Send arbitrary text and floats through parameters, items and outputs into real shells, files and CSV."""

import csv
import io
import json
import random
import re
import shutil
import struct
import subprocess

import pytest
import yaml
from msgspec.structs import replace

from ffd.cli.viewing.compare import FORMULA_STARTS, csv_text
from ffd.compiler.source import compile_source
from ffd.core.events import AttemptLaunching
from ffd.core.expr import ExprError, parse_text, render_content
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety

PIECES = [
    *" \t\n\r*?[]{}()<>|&;$`\\\"'#~!=-+@,.:/a1", "$(touch pwned)", "${HOME}", "EOF", "\u200c", "\x1b[0m", "é", "😀",
    "1e-8", "${{ 1 }}", "a b",
]  # fmt: skip
SHELLS = [[path, *rest] for name, *rest in (["bash"], ["dash"], ["busybox", "sh"]) if (path := shutil.which(name))]
SOURCES = ("params.x", "item", "tasks.a.outputs.x")
SEEDS = range(4)


def texts(seed, count=12):
    rng = random.Random(seed)
    return ["".join(rng.choices(PIECES, k=rng.randrange(6))) for _ in range(count)]


def floats(seed, count=12):
    rng = random.Random(seed)
    arbitrary = [struct.unpack("d", struct.pack("Q", rng.randrange(0x7FF << 52)))[0] for _ in range(count // 2)]
    return arbitrary + [float(f"{rng.choice(('1', '-2', '1.5'))}e{rng.randint(-30, 30)}") for _ in range(count // 2)]


def launch_with(value, **fields):
    """Return the launch request of a task that can read `value` from each of `SOURCES`."""
    kind = {str: "string", float: "float"}.get(type(value), "json")
    document = {
        "params": {"x": {"type": kind}, "xs": {"type": "json"}},
        "tasks": {
            "a": {"run": "a", "outputs": {"x": kind}},
            "t": {"needs": ["a"], "foreach": "${{ params.xs }}", **fields},
        },
    }
    cluster = Cluster(nodes(), {"a": Behaviour(outputs={"x": value})}, is_checked=False)
    cluster.send(submit(from_yaml(json.dumps(document)), {"x": value, "xs": [value]}))
    cluster.run()
    return next(launch for attempt, launch in cluster.launch_requests.items() if attempt.task == "t")


def run_script(shell, launch, directory):
    env = {**launch.env, "PATH": "/usr/bin:/bin"}
    result = subprocess.run([*shell, "-euc", launch.script], env=env, cwd=directory, capture_output=True, check=True)
    return result.stdout.decode()


CONTEXTS = [
    "show @",
    'show "@"',
    "show \\\n  x=@ | cut -z -c3-",
    'x=@; show "$x"',
    "show ${UNSET:-@}",
    "x=$(show @ | od -c); test \"$x\" = \"$(show \"@\" | od -c)\"; show @",
    "sh -c 'printf \"%s\\\\0\" @'",
    "sh -c 'printf \"%s\\\\0\" \"@\"'",
    "sh <<'EOF'\nprintf '%s\\0' @\nEOF",
    "cat <<EOF | head -c -1\n@\nEOF\nshow ''",
    "IFS=a,.; show @",
]  # fmt: skip


@pytest.mark.process
@pytest.mark.parametrize("seed", SEEDS)
def test_text_is_one_argument_in_every_context(seed, tmp_path):
    (tmp_path / "a").touch()
    lines = [each.replace("@", f"${{{{ {SOURCES[(seed + n) % 3]} }}}}") for n, each in enumerate(CONTEXTS)]
    script = "\n".join(["show() { test $# = 1 && printf '%s\\0' \"$1\"; }", *lines])
    for index, text in enumerate(texts(seed, 6)):
        output = run_script(SHELLS[index % len(SHELLS)], launch_with(text, run=script), tmp_path)
        assert output.split("\0") == [text] * len(CONTEXTS) + [""]
    assert [path.name for path in tmp_path.iterdir()] == ["a"]


@pytest.mark.process
@pytest.mark.parametrize(
    ("loop", "value", "words"),
    [
        ("for s in @; do", "1 2 3", ["1", "2", "3"]),
        ("for s in @  # seeds\ndo", "*.txt $(id)", ["a.txt", "b.txt", "$(id)"]),
        ("for s in @; do", "", []),
        ('for s in "@"; do', "1 *", ["1 *"]),
        ("for s in @ last; do", "1 *", ["1 *", "last"]),
        ("for s in first @; do", "1 *", ["first", "1 *"]),
        ("for s in @/x; do", "1 *", ["1 */x"]),
    ],
)
def test_only_a_loop_over_one_expression_splits_it(loop, value, words, tmp_path):
    (tmp_path / "a.txt").touch()
    (tmp_path / "b.txt").touch()
    launch = launch_with(value, run=loop.replace("@", "${{ params.x }}") + ' echo "$s"; done')
    assert [run_script(shell, launch, tmp_path).splitlines() for shell in SHELLS] == [words] * len(SHELLS)


@pytest.mark.parametrize(
    ("words", "is_refused"),
    [
        ("{1..${{ params.n }}}", True),
        ("{${{ params.n }}..9}", True),
        ("{0..${{ params.n }}..2}", True),
        ("${{ params.seeds }}", True),
        ("${{ range(3) }}", True),
        ("$(seq 1 ${{ params.n }})", False),
        ("{${{ params.n }},9}", False),
        ("${{ params.seeds }} '[4]'", False),
        ("${{ params.seeds[0] }}", False),
        ("a; do train shard-{0..${{ params.n }}}.tar; done; for s in b", False),
    ],
)
def test_a_loop_that_would_get_its_list_as_one_text_is_refused(words, is_refused):
    document = {"params": {"n": 3, "seeds": [1, 2]}, "tasks": {"t": {"run": f"for s in {words}; do train $s; done"}}}
    compiled = compile_source(json.dumps(document).encode())
    assert ["would run once" in fault.message for fault in compiled.faults] == [True] * is_refused


@pytest.mark.parametrize("seed", SEEDS)
def test_text_and_floats_reach_commands_and_files(seed):
    expressions = [f"${{{{ {source} }}}}" for source in SOURCES]
    for value in (*texts(seed, 6), *floats(seed, 6)):
        launch = launch_with(value, command=["echo", *expressions], files=dict(zip("abc", expressions, strict=True)))
        assert [type(value)(text) for text in (*launch.argv[1:], *launch.files.values())] == [value] * 6


CONFIG = "a: ${{ params.x }}  # rate\nb:\n  - ${{ item }}\nc: [${{ item }}, ${{ tasks.a.outputs.x }}]\n"


@pytest.mark.process
@pytest.mark.parametrize("seed", SEEDS)
def test_floats_stay_numbers_in_yaml(seed, tmp_path):
    script = f'cat > h.yaml <<EOF\n{CONFIG}EOF\necho "d: ${{{{ item }}}}" > e.yml'
    for value in (*floats(seed, 4), {"rates": floats(seed), "text": "1e-8"}):
        launch = launch_with(value, run=script, files={"f.yaml": CONFIG})
        run_script(SHELLS[0], launch, tmp_path)
        expected = {"a": value, "b": [value], "c": [value, value]}
        assert yaml.safe_load(launch.files["f.yaml"]) == yaml.safe_load((tmp_path / "h.yaml").read_text()) == expected
        assert yaml.safe_load((tmp_path / "e.yml").read_text()) == {"d": value}


QUOTED = """# it's "
a: "@"  # "
b: [it's, "Say: \\"@\\" @", {c: "@"}]
d: |  # "
  "x@x'

  y: "x@x
e: echo "hi
f:
- "@"
"""


@pytest.mark.parametrize("seed", SEEDS)
def test_text_in_quotes_arrives_in_yaml_and_json_files(seed):
    for text in (*texts(seed), "\x85\u2028\x7f", "007"):
        block = re.sub(r"[\r\x1b\x7f\x85\u2028]", "", text)  # A block scalar has no escapes.
        files = {"a.json": '{"a":"@",\n\t"b": ["it\'s \\"", "#@"]}', "a.yml": 'a: "@"', "a.txt": '"@"'}
        launch = launch_with(text, run="x", files={name: files[name].replace("@", "${{ item }}") for name in files})
        assert json.loads(launch.files["a.json"]) == {"a": text, "b": ["it's \"", f"#{text}"]}
        assert yaml.safe_load(launch.files["a.yml"]) == {"a": text}
        assert launch.files["a.txt"] == f'"{text}"'

        template = QUOTED.replace("@", "${{ item }}")
        assert yaml.safe_load(launch_with(block, run="x", files={"a.yaml": template}).files["a.yaml"]) == {
            "a": block,
            "b": ["it's", f'Say: "{block}" {block}', {"c": block}],
            "d": f'"x{block}x\'\n\ny: "x{block}x\n',
            "e": 'echo "hi',
            "f": [block],
        }


@pytest.mark.parametrize("seed", SEEDS)
def test_unquoted_text_arrives_in_yaml_unless_it_is_a_yaml_value(seed):
    prompts = [text for text in texts(seed, 30) if re.search(r"\A[^\n\[{'\"]", text) and text.strip("~1.:+-e8")]
    cases = {**{text: text for text in prompts}, "a #1": "a #1", "Q: why": "Q: why", "*": "*"}
    for text, value in {**cases, "true": True, "-5": -5, "[1, 2]": [1, 2], "\n  k: 1": {"k": 1}}.items():
        launch = launch_with(text, run="x", files={"a.yaml": "a: ${{ item }}  # note\nb:\n- ${{ item }}\n"})
        assert yaml.safe_load(launch.files["a.yaml"]) == {"a": value, "b": [value]}


def test_single_quotes_in_yaml_hold_one_line():
    template = parse_text("a: 'it''s ${{ x }}'")
    assert yaml.safe_load(render_content(template, lambda _: "'\"\\", path="a.yaml")) == {"a": "it's '\"\\"}
    with pytest.raises(ExprError, match="use double"):
        render_content(template, lambda _: "a\nb", path="a.yaml")


def test_a_float_in_a_path_is_the_same_everywhere():
    path = "out/lr${{ item }}"
    config = f"dir: {path}\nother: ${{{{ item }}}}/out\n"
    launch = launch_with(1e-8, command=["train", path], checkpoint={"path": path}, files={"c.yaml": config})
    assert launch.argv[1] == launch.checkpoint_path == "out/lr1e-8"
    assert yaml.safe_load(launch.files["c.yaml"]) == {"dir": "out/lr1e-8", "other": "1e-8/out"}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_csv_reader_gets_the_values_back_and_no_formula(seed):
    numbers = floats(seed)
    values = [*texts(seed, 300), "=1+1", "'=1+1", "-1+A1", "\t=A1"]
    text = csv_text([values, numbers, [str(number) for number in numbers]])
    cells, number_cells, text_cells = csv.reader(io.StringIO(text, newline=""))
    assert [re.sub(r"^'(?='*\s*[-+=@])", "", cell) for cell in cells] == values
    assert all(re.fullmatch(r"[-+][\de.-]+", cell) for cell in cells if cell.lstrip().startswith(FORMULA_STARTS))
    assert [float(cell) for cell in number_cells] == [float(cell) for cell in text_cells] == numbers


@pytest.mark.parametrize(
    ("fields", "value", "was_right"),
    [
        ({"run": "train @"}, "a", True),
        ({"run": 'train "@"'}, "a b", True),
        ({"run": "export X=@; train"}, "a b", True),
        ({"run": "sh -c 'train \"@\"'"}, "*", True),
        ({"run": "train --eps @ --config c.yaml", "files": {"c.json": '{"eps": @}'}}, 1e-8, True),
        ({"run": "train", "files": {"c.yaml": "eps: @"}}, 0.1, True),
        ({"run": "train @"}, "[0.1,0.2]", True),
        ({"run": "for s in @; do train $s; done"}, "1 2", True),
        ({"run": "train", "files": {"c.yaml": 'a: @\nb: "@"'}}, "it's a, b", True),
        ({"run": "train", "files": {"c.yaml": "a: @"}}, "a #1", False),
        ({"run": "train @"}, "part[12].csv", False),
        ({"run": "train @"}, "a b", False),
        ({"run": "train \\\n x=@"}, "*", False),
        ({"run": "train @"}, "", False),
        ({"run": "train", "files": {"c.yaml": "eps: @"}}, 1e-8, False),
        ({"run": "cat > c.yaml <<EOF\neps: @\nEOF"}, 1e-8, False),
    ],
)
def test_a_run_of_the_previous_release_keeps_its_meaning_and_only_its_right_results_match(fields, value, was_right):
    document = {"params": {"x": value}, "tasks": {"t": {**fields, "cache": True}}}
    spec = from_yaml(json.dumps(document).replace("@", "${{ params.x }}"))
    cluster = Cluster(nodes())
    for each in (replace(spec, rules=2), spec):
        cluster.send(submit(each))
        cluster.run()
    assert len(cluster.of(AttemptLaunching)) == (1 if was_right else 2)
    old = next(iter(cluster.launch_requests.values()))
    assert old.script == spec.tasks[0].script and "1.0e-8" not in str(old.files)


@pytest.mark.parametrize(
    ("script", "is_refused"),
    [
        ("echo '@'", True),
        ("python -c 'print(@)'", True),
        ("bash train.sh '@'", True),
        ("ssh host 'echo @'", True),
        ("python - <<'EOF'\nprint(@)\nEOF", True),
        ("bash <<'EOF'\necho '@'\nEOF", True),
        ("srun bash -lc 'echo @'", False),
        ("xargs /bin/sh -c \\\n '\n echo '\"$x\"'\n echo @'", False),
        ("trap 'echo @' EXIT", False),
        ("cat > job.sh <<'EOF'\necho @\nEOF\nbash job.sh", False),
        ("cat > job <<'EOF'\n#!/bin/sh\necho @\nEOF\n./job", False),
        ("command='echo @'\neval \"$command\"", False),
        ("envsubst <<'EOF'\n@\nEOF", False),
        ("echo $'it\\'s' @", False),
        ("echo \"${X:-'@'}\"", False),
    ],
)
def test_an_expression_that_no_shell_expands_is_refused(script, is_refused):
    document = {"tasks": {"t": {"run": script.replace("@", "${{ run.name }}")}}}
    compiled = compile_source(json.dumps(document).encode())
    assert ["will not replace it" in fault.message for fault in compiled.faults] == [True] * is_refused
