"""The warnings about programs that cannot start, and about variables that a task does not inherit."""

import json
import os
import sys
import threading
from contextlib import nullcontext
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from support.api.local_daemon import daemon, ended

from ffd.api.submit import review
from ffd.api.submit.python_versions import minor_version
from ffd.api.submit.start_checks import StartChecks
from ffd.cli.main import main
from ffd.client.code_client import with_snapshot
from ffd.compiler.source import compile_source
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities
from ffd.plugins.support.local_capabilities import local_capabilities
from ffd.portable.program_problems import DiskFiles, NeededFile, ProgramCheck
from ffd.protocol.shapes import Submission

pytestmark = pytest.mark.process

TERMINAL = {"PATH": f"{os.path.dirname(sys.executable)}:{os.defpath}"}
LOCAL = local_capabilities(())
FILES = {
    "train.py": "open('ran', 'w')",
    "bad.py": "x = 1\ndef f(:",
    "bad.sh": "touch ran\nif true; then",
    "cut.sh": "python train.py\n  --amp",
    "crlf.sh": "#!/bin/sh\r\ntrue\r\n",
    "archive.sh": "tail -n 1 $0\nexit 0\n)(",
    "plain.sh": "true",
    "here.sh": "cat <<EOF\n  EOF\npython train.py",
    "launch.sh": "nohup python train.py &\necho started",
    "src/model.py": "",
    ".env.yaml": "a: 1",
}


@pytest.fixture
def project(tmp_path: Path, monkeypatch) -> Path:
    monkeypatch.setenv("PATH", TERMINAL["PATH"])
    monkeypatch.delenv("BASH_ENV", raising=False)
    (tmp_path / "p/src").mkdir(parents=True)
    for name, text in FILES.items():
        (tmp_path / "p" / name).write_bytes(text.encode())
    (tmp_path / "p/crlf.sh").chmod(0o755)
    return tmp_path / "p"


def document(task: dict | str, **others: dict) -> bytes:
    fields = {"run": task} if isinstance(task, str) else task
    return json.dumps({"name": "w", "tasks": {"t": fields, **others}}).encode()


def checks(project: Path, source: bytes, capabilities=LOCAL, terminal=TERMINAL) -> StartChecks:
    compiled = compile_source(source)
    assert compiled.spec is not None, compiled.faults
    directory = str(project)
    return StartChecks(compiled.spec, capabilities, terminal, base_dir=directory, submit_dir=directory, waits=False)


@pytest.mark.parametrize(
    ("task", "says"),
    [
        ("python trian.py", "runs trian.py, which does not exist; did you mean train.py?"),
        ("set -x; export A=$(hostname)\ncd src && exec env B=1 python -u train.py | tee log", "runs src/train.py"),
        ("source .venv/bin/activate\ntorchrun --nnodes $N --standalone trian.py", "runs trian.py"),
        ("cd scr; python model.py", "works in scr, which does not exist"),
        ({"run": "python model.py", "workdir": "scr"}, "works in scr"),
        ({"command": ["bash", "-eo", "pipefail", "-c", "python trian.py"]}, "runs trian.py"),
        ("bash -o errexit -o xtrace bad.sh", "bad.sh, which has a syntax error"),
        ("python bad.py", "bad.py, which has a syntax error in line 2"),
        ({"run": "python own.py", "files": {"own.py": "if x"}}, "own.py, which has a syntax error in line 1"),
        ("bash bad.sh", "bad.sh, which has a syntax error"),
        ("for a in 1 2; do echo $a", "`run` script that has a syntax error"),
        ("echo 'a", "`run` script that has a syntax error"),
        ("./plain.sh", "is not executable"),
        ("./crlf.sh", "CRLF"),
        ("bash crlf.sh", "CRLF"),
        ("pyhton train.py", "the command pyhton, which is not on its PATH"),
        ({"command": ["train.py"]}, "write ./train.py"),
    ],
)
def test_a_program_that_cannot_start_is_named_without_running_it(project, task, says):
    [warning] = checks(project, document(task)).warnings()
    assert says in warning
    assert not (project / "ran").exists()


@pytest.mark.parametrize(
    "task",
    [
        "python train.py --out new.pt; python made.py",
        "echo 1 > made.py; python made.py",
        "echo 1 > bad.py; python bad.py",
        "cp train.py made.py; python made.py",
        "ln -s /shared/made.py; python made.py",
        "ln -s ../shared/made.py; python made.py",
        "ln -s ../shared/lib/; python lib/made.py",
        "bash -o errexit plain.sh",
        {"command": ["bash", "-o", "nounset", "-c", "python train.py"]},
        "A=$(make); python made.py",
        "cd $DIR; python made.py",
        "python $SCRIPT",
        "python -m absent made.py",
        "torchrun -m absent made.py || true",
        "chmod +x plain.sh; ./plain.sh",
        "bash archive.sh",
        "absent --version || true",
        "absent() { true; }; absent",
        "pip install absent; absent",
        "export PATH=/opt:$PATH; absent",
        "module load python; python bad.py",
        {"command": ["bash", "-lc", "absent"]},
        {"run": "absent", "env": {"PATH": "bin:$PATH"}},
        {"run": "bash absent.sh", "env": {"PATH": "bin:$PATH"}},
        {"run": "bash absent.sh", "python": {"requirements": ["absent"]}},
        {"run": "absent", "image": "own"},
        {"run": "absent", "python": {"requirements": ["absent"]}},
        {"run": "python bad.py", "python": {"requirements": ["absent"]}},
        {"run": "python made.py", "files": {"made.py": "1"}},
        {"run": "cd lib; python made.py", "files": {"lib/made.py": "1"}},
        {"run": "python lib/made.py", "inputs": {"lib": "s3://bucket/lib"}},
        {"run": "python made.py", "needs": ["first"]},
        {"run": "absent", "needs": ["first"]},
    ],
)
def test_nothing_is_said_if_something_could_supply_the_program(project, task):
    assert checks(project, document(task, first={"run": "true"})).warnings() == []


@pytest.mark.parametrize("launcher", [(), ("--launcher", "torchrun")])
@pytest.mark.parametrize("script", ["trian.py", "train.py", "data/it's made.py"])
def test_the_check_looks_past_the_set_up_of_a_one_line_job(tmp_path, monkeypatch, launcher, script):
    root = tmp_path / "a user's project"
    for directory in ("data", "empty one"):
        (root / directory).mkdir(parents=True)
    for name in ("train.py", ".env", "data/train.bin"):
        (root / name).write_text("1")
    monkeypatch.chdir(root)
    command = (script,) if launcher else ("python", script)
    source = CliRunner().invoke(main, ["submit", "--print", "--code", ".", *launcher, "--", *command]).stdout
    assert all(part in source for part in ("mkdir -p", "ln -sfn", "install -m"))
    files = checks(root, source.encode()).snapshot_files()
    assert [file.path for file in files] == ([] if script.startswith("data/") else [script])


@pytest.mark.safety
@pytest.mark.parametrize("script", ["python trian.py", "python bad.py", "bash bad.sh", "absent", "/absent/tool"])
def test_another_user_learns_nothing_about_the_daemons_machine(project, script):
    found = checks(project, document(script), terminal=None)
    assert found.warnings() == []
    assert all(file.python_minor == 0 and not file.may_appear for file in found.snapshot_files())


def test_a_script_is_found_on_the_path_of_a_terminal_with_bash_env(project, tmp_path):
    (tmp_path / "site.sh").touch()
    terminal = {"PATH": str(tmp_path), "BASH_ENV": "modules.sh"}
    assert checks(project, document("bash site.sh"), terminal=terminal).warnings() == []
    assert len(checks(project, document("bash stie.sh"), terminal=terminal).warnings()) == 1


def test_commands_are_not_looked_up_for_another_machine(project):
    for script in ("absent", "/absent/tool"):
        assert checks(project, document(script), Capabilities()).warnings() == []


@pytest.mark.parametrize(("image", "minor"), [("python:3.9-slim", 9), ("own:3.9", 0)])
def test_only_the_official_image_tells_its_python(project, image, minor):
    pods = Capabilities(runs_images=True, has_files=False)
    [file] = checks(project, document({"run": "python bad.py", "image": image}), pods).snapshot_files()
    assert file.python_minor == minor


@pytest.mark.parametrize("minor", [0, sys.version_info.minor + 1])
def test_syntax_is_not_judged_for_a_python_that_may_be_newer(project, minor):
    assert ProgramCheck(DiskFiles(str(project)), "").warnings([NeededFile("t", "bad.py", "python", minor)]) == []


def test_pyenv_may_choose_the_newest_version_that_its_settings_name(tmp_path):
    (tmp_path / "version").write_text("3.9.1\n")
    shim = str(tmp_path / "shims/python")
    assert minor_version(shim, str(tmp_path / "p"), [{}]) == 9
    (tmp_path / ".python-version").write_text("3.13\n")
    assert minor_version(shim, str(tmp_path / "p"), [{}]) == 13
    assert minor_version(shim, str(tmp_path / "p"), [{"PYENV_VERSION": "own"}]) == 0


@pytest.mark.safety
@pytest.mark.parametrize("text", ["-" * 200_000 + "1", "a" + ".a" * 200_000, "x = (" * 200_000], ids=len)
def test_source_that_overwhelms_a_parser_gets_no_warning(project, text):
    (project / "deep.py").write_text(text)
    os.mkfifo(project / "pipe.py")
    assert checks(project, document("python deep.py", other={"run": "python pipe.py"})).warnings() == []


@pytest.mark.anyio
@pytest.mark.parametrize("dry_run", [True, False])
@pytest.mark.parametrize(
    ("script", "says", "hint"),
    [
        ("python bad.py", "task t runs bad.py, which has a syntax error in line 2: invalid syntax", ""),
        ("python model.py", "task t runs model.py, which is not in the code snapshot", "did you mean src/model.py?"),
        ("./plain.sh", "task t runs plain.sh, which is not executable", "use `chmod +x`"),
        ("bash cut.sh", "in line 2 of cut.sh, `--amp` starts a new command", "end the previous line with"),
        ("bash here.sh", "in line 1 of here.sh, this here-document has no end", "end it with a line"),
    ],
)
async def test_a_snapshot_with_a_certain_mistake_is_refused(tmp_path, project, dry_run, script, says, hint):
    async with daemon(tmp_path) as client:
        with pytest.raises(Refusal) as refused:
            request = Submission(source=document(script), dry_run=dry_run)
            submission, _ = await with_snapshot(client, request, str(project))
            await client.submit_one(submission)
    assert refused.value.message.startswith(says)
    assert refused.value.hint.startswith(hint)


@pytest.mark.anyio
async def test_a_file_that_a_task_may_not_need_gets_only_a_warning(tmp_path, project):
    (project / ".env.out").touch()
    async with daemon(tmp_path) as client:
        request = Submission(source=document("python train.py --config=.env.yaml --out .env.out"), dry_run=True)
        _, snapshot = await with_snapshot(client, request, str(project))
    assert [warning.partition(";")[0] for warning in snapshot.warnings] == [
        "task t names .env.yaml, which the code snapshot leaves out (may contain secrets)"
    ]


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("task", "says"),
    [
        ("python bad.py", "has a syntax error in line 2"),
        ("if true; then", "has a `run` script that has a syntax error"),
        ("bash cut.sh", "in line 2 of cut.sh"),
        ("set -x; bash launch.sh", "in line 1 of launch.sh, the script ends right after this `&`"),
        ("python missing.py", ""),
        ("bash launch.sh; python train.py", ""),
        ({"run": "bash launch.sh", "accept_doubts": ["background"]}, ""),
        ("cd src; bash cut.sh", ""),
    ],
)
async def test_in_the_users_directory_only_a_certain_mistake_is_refused(tmp_path, project, task, says):
    request = Submission(source=document(task), base_dir=str(project), dry_run=True)
    async with daemon(tmp_path) as client:
        with pytest.raises(Refusal, match=says) if says else nullcontext():
            await client.submit_one(request)


@pytest.mark.anyio
async def test_the_daemon_checks_the_snapshot_of_a_retry(tmp_path, project):
    async with daemon(tmp_path) as client:
        submission, _ = await with_snapshot(client, Submission(source=document("false")), str(project))
        await client.submit_one(submission)
        await ended(client, "w")
        with pytest.raises(Refusal, match=r"task t runs trian\.py, which is not in the code snapshot"):
            await client.preview_retry("w", document=replace(submission, source=document("python trian.py")))


@pytest.mark.anyio
async def test_a_stalled_file_does_not_hold_up_a_submission(tmp_path, project, monkeypatch):
    released = threading.Event()
    monkeypatch.setattr(review, "START_CHECK_TIMEOUT_S", 0.05)
    monkeypatch.setattr(DiskFiles, "kind", lambda self, path: released.wait(60) and "missing")
    async with daemon(tmp_path) as client:
        result = await client.submit(document("python trian.py"), base_dir=str(project), dry_run=True)
        released.set()
    assert result.warnings == ()


@pytest.mark.anyio
async def test_a_parameter_with_text_is_refused_in_arithmetic(tmp_path):
    request = Submission(source=b"params: {n: '2*8'}\ntasks:\n  t: {run: 'echo $(( ${{ params.n }} ))'}", dry_run=True)
    async with daemon(tmp_path) as client:
        assert (await client.submit_one(request)).warnings == ()
        with pytest.raises(Refusal, match="task t: the script uses 'many' in Bash arithmetic"):
            await client.submit_one(replace(request, params={"n": "many"}))


@pytest.mark.anyio
async def test_an_unquoted_value_that_looks_like_several_arguments_gets_the_line_to_write(tmp_path):
    async def warnings(script, value):
        task = {"run": script, "matrix": {"flags": ["--amp", value]}, "foreach": ["a", value]}
        source = json.dumps({"params": {"extra": value}, "tasks": {"t": task}}).encode()
        return (await client.submit_one(Submission(source=source, dry_run=True))).warnings

    async with daemon(tmp_path) as client:
        for source in ("params.extra", "matrix.flags", "item"):
            expression = "${{ " + source + " }}"
            for value in ("", "--lr 1", "64 64", "model.lr=1 +seed=2"):
                [warning] = await warnings(f"echo {expression}", value)
                assert f'`env: {{EXTRA: "{expression}"}}`' in warning
            for value in ("--fast", "a red car", "lr=1"):
                assert await warnings(f"echo {expression}", value) == ()
            for script in ('echo "X"', "echo out-X", "echo X.txt", "n=X", "for n in X; do echo $n; done"):
                assert await warnings(script.replace("X", expression), "64 64") == ()
