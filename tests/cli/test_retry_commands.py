"""Test with real tasks that a retry or a restart loses no checkpoint or log."""

from collections.abc import Iterator

import pytest
from support.doc_pages import PageRunner

pytestmark = [pytest.mark.full, pytest.mark.process]


class User(PageRunner):
    def ffd(self, *words: str, code: int = 0) -> str:
        result = self._ffd(*words)
        assert result.returncode == code, result.stdout
        return result.stdout

    def write(self, name: str, text: str) -> None:
        (self.home / "work" / name).write_text(text)


@pytest.fixture
def user(tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    runner = User(tmp_path_factory.mktemp("retry"))
    yield runner
    runner.close()


def test_logs_of_former_ranks_and_tasks_remain(user: User) -> None:
    user.write("w.yaml", "name: w\ntasks: {t: {gang: 2, run: echo rank $FFD_RANK}, old: {run: echo removed}}")
    user.ffd("run", "w.yaml")
    user.write("w.yaml", "name: w\ntasks: {t: {run: echo alone}}")
    user.ffd("retry", "w", "--with", "w.yaml", "--yes")
    assert "rank 1" in user.ffd("logs", "w/t", "--attempt", "1", "--rank", "1").splitlines()
    assert "t#1:0 | rank 0\nt#1:1 | rank 1\n" in user.ffd("logs", "w/t", "--attempt", "1")
    everything = user.ffd("logs", "w")
    assert all(text in everything for text in ("t#1:1 | rank 1", "alone", "removed"))
    assert "rank 1" in user.ffd("logs", "--grep", "rank")


TRAIN = 'mkdir -p out; echo "from $(cat out/step.pt 2>/dev/null || echo 0)"; echo $1 > out/step.pt\n'
MORE = """name: more
code: .
params: {steps: 3}
tasks:
  train:
    checkpoint: {path: out}
    run: sh train.sh ${{ params.steps }}
"""
SCORE = """    artifacts: {model: {path: out, store: true}}
  score:
    inputs: {model: "${{ tasks.train.artifacts.model.uri }}"}
    run: echo "model $(cat model/step.pt)"
"""


def test_a_finished_training_continues(user: User) -> None:
    user.write("train.sh", TRAIN)
    user.write("more.yaml", MORE)
    user.ffd("run", "more.yaml")
    longer = ("retry", "more", "--with", "more.yaml", "-p", "steps=6")
    preview = user.ffd(*longer, "--keep-checkpoints", "--dry-run")
    assert "use --continue train" in preview
    assert "/train.0.checkpoint" in preview
    assert "from 3" in user.ffd(*longer, "--continue", "train", "--yes")
    user.write("more.yaml", MORE + SCORE)
    user.write("train.sh", "echo nothing left to do")
    assert "model 6" in user.ffd(*longer, "--continue", "train", "--yes")
    assert "model 6" in user.ffd("retry", "more", "--continue", "train", "--yes")
    user.ffd("fsck")


@pytest.mark.parametrize("sweep", [(), ("--sweep", "s=1,2")])
def test_a_one_line_job_continues(user: User, sweep: tuple[str, ...]) -> None:
    user.write("train.sh", TRAIN)
    job = (*sweep, "--checkpoint", "out", "--", "sh", "train.sh")
    user.ffd("run", *job, "3{s}")
    user.write("more.yaml", "name: " + user.ffd("run", "--print", *job, "6{s}").split("name: ", 1)[1])
    user.ffd("retry", "train", "--with", "more.yaml", "--continue", "main", "--yes")
    for item, step in enumerate(["31", "32"] if sweep else ["3{s}"]):
        assert f"from {step}" in user.ffd("logs", f"train/main[{item}]", "--attempt", "2")


@pytest.mark.parametrize("code", ["", "code: ."])
def test_checkpoints_can_be_in_the_run_directory(user: User, code: str) -> None:
    user.write(
        "w.yaml",
        f"""name: w
{code}
tasks:
  train:
    checkpoint: {{path: $FFD_RUN_DIR/out}}
    retry: {{max: 1, backoff: 1ms}}
    run: |
      test "$FFD_CHECKPOINT_DIR" = "$FFD_RUN_DIR/out"
      test ! -e '$FFD_RUN_DIR'
      if test -e "$FFD_RUN_DIR/out/model.pt"; then exit; fi
      mkdir "$FFD_RUN_DIR/out"; echo x > "$FFD_RUN_DIR/out/model.pt"; exit 1
""",
    )
    user.ffd("run", "w.yaml")
    user.ffd("cp", "--checkpoint", "w/train:model.pt", "copy.pt")
    assert (user.home / "work/copy.pt").read_text() == "x\n"


def test_new_code_reaches_only_the_failed_trials(user: User) -> None:
    user.write("t.sh", "test $1 != 2 && echo acc $1")
    user.write("big.bin", "")
    user.write("workflow.yaml", "an ordinary file")
    options = ("--sweep", "s=1,2", "--exclude", "big.bin", "--regex", r"acc (?P<acc>\S+)", "--maximize", "acc")
    assert "t.1 --wait --code ." in user.ffd("run", *options, "--", "sh", "t.sh", "{s}", code=1)
    user.write("t.sh", "test ! -e big.bin && test -e workflow.yaml && echo acc $1")
    assert "--code DIR" in user.ffd("retry", "t", "--dry-run")
    assert "has none of the files" in user._ffd("retry", "t", "--code", "..", "--dry-run").stdout
    output = user.ffd("retry", "t", "--code", ".", "--yes")
    assert "main (1 of 2 items)" in output
    assert "best trial: 1 (s=2)" in output


def test_new_code_keeps_the_latest_definition_and_params(user: User) -> None:
    text = "name: w\nparams: {p: 1}\ntasks: {t: {run: 'sh t.sh first ${{ params.p }}'}}"
    user.write("t.sh", "false")
    user.write("w.yaml", text)
    user.ffd("run", "w.yaml", "--code", ".", "-p", "p=7", code=1)
    user.write("w.yaml", text.replace("first", "second"))
    user.ffd("retry", "w", "--with", "w.yaml", code=1)
    user.write("w.yaml", text.replace("first", "third"))
    user.write("t.sh", "echo $@")
    output = user.ffd("retry", "w", "--code", ".")
    assert "second 7" in output
    assert "your edits of w.yaml are ignored" in output


PIPELINE = """\
name: w
tasks:
  prep: {run: sh prep.sh > data.txt; sh both.sh > made.yaml, cache: %s}
  train: {needs: [prep], run: sh both.sh; sh train.sh data.txt made.yaml}
"""


@pytest.mark.parametrize(
    ("edited", "cache", "warning", "has_doubt"),
    [
        ("prep.sh", "false", "prep.sh changed after prep succeeded", True),
        ("prep.sh", "true", "use `ffd retry w.1/prep`", True),
        ("prep.sh", "{files: [prep.sh, both.sh]}", "another version of `cache.files`", True),
        ("both.sh", "false", "both.sh changed after prep succeeded", False),
        ("data.txt", "false", "", False),
        ("made.yaml", "false", "", False),
    ],
)
def test_a_retry_asks_before_it_keeps_the_result_of_an_edited_script(user, edited, cache, warning, has_doubt) -> None:
    for name, text in {"w.yaml": PIPELINE % cache, "prep.sh": "echo old", "both.sh": "", "train.sh": "false"}.items():
        user.write(name, text)
    user.ffd("run", "w.yaml", code=1)
    user.write(edited, "echo new")
    user.write("train.sh", "cat $1")
    plan = user.ffd("retry", "w", "--dry-run")
    assert warning in plan
    assert ("warning" in plan) == bool(warning)
    if warning:
        assert "would keep results of prep that older code made" in user.ffd("retry", "w", code=7)
    user.ffd("retry", "w", *(["--keep-results"] if warning else []))
    assert ("kept_result" in user.ffd("get", "w", "-o", "json")) == has_doubt
    if has_doubt and cache == "false":
        user.ffd("retry", "w.1/prep", "--yes")
        assert "kept_result" not in user.ffd("get", "w", "-o", "json")
        assert "new" in user.ffd("logs", "w/train", "--attempt", "3")


def test_an_edit_of_an_unlisted_script_is_a_cache_miss(user: User) -> None:
    user.write("w.yaml", "name: w\ntasks: {t: {run: sh t.sh, cache: true}}")
    for text, is_edited in (("echo old", False), ("echo old", False), ("echo new", True)):
        user.write("t.sh", text)
        assert ("was made before t.sh changed" in user.ffd("run", "w.yaml")) == is_edited


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("edited", "asks"), [("conf/config.yaml", True), ("train.sh", False), ("w.yaml", False), ("stats.yaml", False)]
)
def test_a_retry_asks_about_settings_that_a_program_finds_by_itself(user: User, edited: str, asks: bool) -> None:
    workflow = "name: w\ntasks: {prep: {run: python3 prep.py}, train: {needs: [prep], run: sh train.sh}}\n"
    (user.home / "work/conf").mkdir()
    program = "import os\nopen('stats.yaml', 'w').write(open(os.path.join('conf', 'config.yaml')).read())"
    files = {
        "w.yaml": workflow,
        "prep.py": program,
        "conf/config.yaml": "n: 1\n",
        "stats.yaml": "",
        "train.sh": "false",
    }
    for name, text in files.items():
        user.write(name, text)
    user.ffd("run", "w.yaml", code=1)
    user.write(edited, files[edited] + "\n# edited")
    said = user.ffd("retry", "w", code=7 if asks else 1)
    assert ("conf/config.yaml changed after prep succeeded" in said) == asks
