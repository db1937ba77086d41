"""Run programs that were right with version 0.5.0 beside those that rely on what 0.6.0 changed."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.doc_pages import PageRunner

from ffd.daemon.checks.checkpoint_links import link_files

pytestmark = [pytest.mark.full, pytest.mark.process]


class User(PageRunner):
    def write(self, files: dict[str, str]) -> Path:
        for name, text in files.items():
            path = self.home / "work" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return self.home / "work"

    def output(self, *words: str, code: int = 0) -> str:
        result = self._ffd(*words)
        assert result.returncode == code, result.stdout
        return result.stdout

    def sweep(self, *options: str, values: str = "1,2", code: int = 0) -> str:
        return self.output("run", *options, "--sweep", f"x={values}", "--", "sh", "t.sh", "{x}", code=code)


@pytest.fixture
def user(tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    runner = User(tmp_path_factory.mktemp("old"))
    yield runner
    runner.close()


def contents(directory: Path) -> dict[str, str]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): path.read_text().strip() for path in files}


def test_the_new_data_file_of_each_trial_arrives(user: User) -> None:
    work = user.write({"data/loader.py": "", "t.sh": "mkdir data/out; echo $1 > data/out/pred-$1"})
    assert "warning" not in user.sweep()
    assert contents(work / "data") == {"loader.py": "", "out/pred-1": "1", "out/pred-2": "2"}


def test_a_data_file_of_several_trials_stays_private_and_none_is_replaced(user: User) -> None:
    script = "set -e; test ! -e data/tmp; echo $1 > data/tmp; rm data/in-$1; echo new > data/in-$1"
    work = user.write({"data/loader.py": "", "data/in-1": "old", "data/in-2": "old", "t.sh": script})
    user.sweep()
    [doubt] = json.loads(user.output("get", "@latest", "-o", "json"))["doubts"]
    assert doubt["kind"] == "private_data"
    assert "in-1, in-2, tmp" in doubt["text"]
    assert doubt["text"].endswith("--data data")
    assert contents(work / "data") == {"loader.py": "", "in-1": "old", "in-2": "old"}


def test_the_data_file_of_a_failed_trial_arrives_only_after_its_retry(user: User) -> None:
    work = user.write({"data/loader.py": "", "t.sh": "echo $FFD_ATTEMPT > data/pred-$1; test $FFD_ATTEMPT = $1"})
    user.sweep(code=1)
    assert contents(work / "data") == {"loader.py": ""}
    assert "did not get" not in user.output("retry", "t", "--wait")
    assert contents(work / "data") == {"loader.py": "", "pred-1": "1", "pred-2": "2"}


@pytest.mark.parametrize("values", ["1", "1,2"])
def test_a_sweep_does_not_make_the_next_one_share_a_temporary_file(user: User, values: str) -> None:
    work = user.write({"data/loader.py": "", "t.sh": "mkdir data/new; touch data/tmp data/new/tmp data/new/pred-$1"})
    assert "did not get" in user.sweep(values=values)
    assert list((work / "data").iterdir()) == [work / "data/loader.py"]


def test_a_retry_delivers_no_file_again(user: User) -> None:
    script = "echo $1 > data/pred-$1; echo loss $1; test $1.$FFD_ATTEMPT != 4.1"
    work = user.write({"data/loader.py": "", "t.sh": script})
    user.sweep("--regex", "loss (?P<loss>.+)", "--minimize", "loss", values="1,2,3,4", code=1)
    (work / "data/pred-1").unlink()
    (work / "data/pred-2").write_text("edited")
    user.output("rm", "--keep-best", "2", "--yes", "t.1")
    assert "--data data" not in user.output("retry", "t", "--wait")
    assert contents(work / "data") == {"loader.py": "", "pred-2": "edited", "pred-3": "3", "pred-4": "4"}


@pytest.mark.parametrize("read", ["", "python3 -c \"open('data/loader.py').read()\"; "])
def test_new_trials_deliver_their_files_beside_cached_ones(user: User, read: str) -> None:
    work = user.write({"data/loader.py": "", "t.sh": read + "echo $1 > data/pred-$1"})
    printed = [user.sweep("--print", values=values) for values in ("2,4", "1,2,3,4")]
    for text in printed:
        workflow = text[text.index("name: t") :].replace("  main:\n", "  main:\n    cache: {files: [t.sh]}\n")
        user.write({"w.yaml": workflow})
        output = user.output("run", "w.yaml")
    assert "cache" in output
    assert sorted(contents(work / "data")) == ["loader.py", "pred-1", "pred-2", "pred-3", "pred-4"]


@pytest.mark.parametrize("header", [{}, {"code": "."}])
def test_a_later_script_finds_the_separate_checkpoints_in_the_run_directory(user: User, header: dict) -> None:
    fit = {"foreach": ["a", "b"], "max_parallel": 1, "checkpoint": {"path": "$FFD_RUN_DIR/out"}}
    tasks = {"fit": {**fit, "run": "sh fit.sh ${{ item }}"}, "merge": {"needs": ["fit"], "run": "sh merge.sh"}}
    files = {
        "w.json": json.dumps({**header, "tasks": tasks}),
        "fit.sh": 'set -e; cd "$FFD_CHECKPOINT_DIR"; mkdir models; echo $1 > models/$1; echo $1 > state',
        "merge.sh": 'echo merged $(cat "$FFD_RUN_DIR"/out/models/*)',
    }
    user.write(files)
    assert "merged a b\n" in user.output("run", "--logs", "w.json")


def test_an_item_that_starts_over_replaces_only_its_own_links(user: User) -> None:
    files = {"t.1.checkpoint/model": "first", "t.1.checkpoint.2/model": "second", "t.10.checkpoint/model": "other"}
    work = user.write(files)
    for name in files:
        link_files(str((work / name).parent), f"{work}/run/out")
    assert contents(work / "run/out") == {"model": "second"}


def test_a_sweep_warns_once_of_a_negative_number_that_its_pattern_lacks(user: User) -> None:
    user.write({"t.sh": 'echo "init: best loss -1"; echo "loss $1"'})
    output = user.sweep("--regex", "loss (?P<loss>[0-9.]+)", "--minimize", "loss_min")
    assert output.count('has a warning: a negative number was read from "init: best loss -1"') == 1
