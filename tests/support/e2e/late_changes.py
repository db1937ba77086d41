"""A project whose task reports which of its parts it saw in their old state, and the changes to each part."""

import re

FILES = {
    "model.py": 'CODE = "old"\n',
    "input.txt": "old",
    "train.py": """\
import os, pathlib, sys, time
import model

def main(path, argument):
    gate = pathlib.Path(GATE)
    if gate.exists():
        print("at the gate", flush=True)
        time.sleep(600 if gate.read_text() == "hang" else 0)
        sys.exit(1)
    script = "old"
    variable = os.environ.get("SETTING")
    print(f"saw code={model.CODE} workflow={argument} script={script} variable={variable} input={open(path).read()}")

if __name__ == "__main__":
    main(*sys.argv[1:3])
""",
    "plain.yaml": "name: job\ntasks: {train: {inherit_env: true, run: python3 train.py input.txt old}}\n",
    "with_code.yaml": "name: job\ncode: .\ntasks: {train: {inherit_env: true, run: python3 train.py input.txt old}}\n",
    "flow.py": """\
import ffd

@ffd.task(inherit_env=True)
def train(data: ffd.File, argument: str) -> None:
    import train
    train.main(data, argument)

@ffd.workflow
def job():
    train.step("input.txt", "old")
""",
    "job.sh": "#!/bin/sh\npython3 train.py input.txt old\n",
}
# The files in which each change replaces "old", and what a message must say if the task sees the change.
CHANGES = {
    "code": (["model.py"], r"model\.py changed"),
    "workflow": (["plain.yaml", "with_code.yaml", "flow.py", "job.sh"], None),
    "script": (["train.py"], r"train\.py changed"),
    "variable": ([], r"\bSETTING\b"),
    "input": (["input.txt"], r"input\.txt changed"),
}


def write_project(directory, gate):
    """Write the project. While the file `gate` exists, the task fails, or hangs if that file says "hang"."""
    directory.mkdir()
    for name, text in FILES.items():
        (directory / name).write_text(text.replace("GATE", repr(str(gate))))


def make_change(directory, change):
    for name in CHANGES[change][0]:
        path = directory / name
        path.write_text(path.read_text().replace("old", "newer"))


def check_cell(change, log, messages):
    """Check that the task saw the old state of the changed part, or that one of the `messages` names that part."""
    seen = set(re.findall(rf"saw .*\b{change}=(\w+)", log))
    assert seen, log
    if seen != {"old"}:
        pattern = CHANGES[change][1]
        assert pattern and re.search(pattern, messages), f"the task saw {change}={seen}, but ffd said:\n{messages}"
