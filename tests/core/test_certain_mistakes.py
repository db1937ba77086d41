"""A certain mistake is an error with its line and the way out. What is merely likely stays a warning."""

import json
import random
import subprocess
import textwrap

import pytest

from ffd.compiler.source import compile_source
from ffd.portable.script_endings import find_unended_heredoc

MPI = "gang: {replicas: 2, launcher: mpi}"
RAY = "gang: {replicas: 2, launcher: ray}"


def source(script: str, fields: str = "", style: str = "|") -> bytes:
    """Build a workflow file in which `script` starts in line 4."""
    return f"tasks:\n  t:\n    run: {style}\n{textwrap.indent(script, ' ' * 6)}\n    {fields}\n".encode()


def command(*words: str) -> bytes:
    return json.dumps({"tasks": {"t": {"command": words, "env": {"OUT": "a"}}}}).encode()


@pytest.mark.parametrize(
    ("text", "line", "says"),
    [
        (source("train\n  --epochs 3"), 5, "starts a new command"),
        (source("for n in 1 2; do\n  train \\\n  # --amp \\\n    --epochs 3\ndone"), 6, "this comment ends"),
        (source("exec train\n  --epochs 3"), 5, "starts a new command"),
        (source("train\n# --amp\n--epochs 3", style=">-"), 5, "also hides"),
        (source("true\ncat > c <<EOF\n  lr: 1\n  EOF\ntrain"), 5, "here-document has no end"),
        (source("cat > c <<EOF\nlr: 1\nEOF \ntrain"), 4, "here-document has no end"),
        (source("cat > c <<EOF\nlr: 1\n\tEOF\ntrain"), 4, "here-document has no end"),
        (source("true\nnohup train > log 2>&1 &\necho $! > pid\ndisown"), 5, "ends right after this `&`"),
        (source("for n in 1 2; do\n  train $n &\ndone"), 5, "ends right after this `&`"),
        (source("train --out $(OUT)/m", "env: {OUT: a}"), 4, "does not replace $(OUT)"),
        (source("mpirun -n 2 train", MPI), 4, "would run `mpirun` again"),
        (source("ray job submit --address=http://127.0.0.1:8265 -- train", RAY), 4, "job server"),
        (source("train", "foreach: [1, 007]"), 5, "parsed as the number 7"),
        (source("train") + b"finally: {f: {when: run.state == 'Failed', run: a}}", 6, "is never `Failed`"),
        (b"tasks:\n  sub:\n    use: {tasks: {t: {run: 'train &'}}}", 3, "ends right after this `&`"),
        (command("sh", "-c", "train | tee log"), 1, "with `| tee`"),
        (command("bash", "-c", "train &"), 1, "ends right after this `&`"),
        (command("train", "$(OUT)/m"), 1, "does not replace $(OUT)"),
    ],
)
def test_a_certain_mistake_is_refused_unless_the_file_is_stored(text, line, says):
    compiled = compile_source(text)
    [fault] = compiled.faults
    assert compiled.spec is None
    assert (fault.line, fault.code) == (line, "mistake")
    assert says in fault.message and fault.hint

    stored = compile_source(text, allows_mistakes=True)
    assert stored.spec is not None and fault in stored.warnings


@pytest.mark.parametrize(
    "text",
    [
        source('if [ "$MODE" = a ]; then\n  train\n    --amp\nfi'),
        source("train \\ \nreport"),
        source("python <<EOF\nprint(1)"),
        source("make 'FLAGS=$(OUT)'", "env: {OUT: a}"),
        source('if [ -z "$INNER" ]; then mpirun -n 2 train; fi', MPI),
        source("echo mpirun -n 2 is not needed", MPI),
        source("ray job submit --address=http://other:8265 -- train", RAY),
        source("train", "foreach: [3.10]"),
        source("train", "foreach: [1.50]"),
        command("sh", "-c", "nvidia-smi | tee gpus; train"),
    ],
)
def test_a_likely_mistake_stays_a_warning(text):
    compiled = compile_source(text)
    assert (compiled.faults, len(compiled.warnings)) == ((), 1)


@pytest.mark.parametrize(
    "text",
    [
        source("train &\nsleep 600"),
        source("a &\nb &\nwait"),
        source("serve &\ntrain"),
        source("trap wait EXIT\ntrain &"),
        source("{ a & b & } | cat"),
        source("train &\necho $(poll)"),
        source("while :; do sleep 60; sync &\ndone"),
        source('if [ "$BG" ]; then\n  train &\nfi'),
        source('if [ "$FG" ]; then train; exit; fi\ntrain &'),
        source("train\nunused() {\n  serve &\n}"),
        source("train &> log; a && b; echo 'x &'"),
        source("train &", "accept_doubts: [background]"),
        source("train; gzip m &", "artifacts: {m: {path: m.gz}}"),
        source("train\nexit\n--amp\n--old"),
        source("cat <<-EOF\n\tlr\n\tEOF\necho $((1 << 2)) <<< a"),
        source("train", "foreach: [0.10, 0, 0.5, 10]"),
    ],
)
def test_a_healthy_script_gets_no_finding(text):
    compiled = compile_source(text)
    assert (compiled.faults, compiled.warnings) == ((), ())


def test_warnings_cannot_crowd_out_a_mistake():
    versions = ", ".join(f"{number}.10" for number in range(1, 150))
    [fault] = compile_source(source("train", f"foreach: [{versions}, 007]")).faults
    assert "the number 7" in fault.message


@pytest.mark.process
def test_a_here_document_is_unended_exactly_if_bash_says_so():
    chance = random.Random(1)
    for _ in range(40):
        opener = chance.choice(["<<E", "<<-E", "<< 'E'", '<<-"E"', "<<\\E"])
        script = f"cat {opener}\ntext\n{chance.choice(['E', ' E', 'E ', chr(9) + 'E', 'EE'])}\ntrue\n"
        parsed = subprocess.run(["bash", "-n"], input=script, capture_output=True, text=True, check=False)
        assert bool(find_unended_heredoc(script)) == ("end-of-file" in parsed.stderr), script
