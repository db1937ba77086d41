"""Check that a relative `checkpoint.path` behaves as an ordinary directory, on any runtime.

Every task has the checkpoint path `a/out` in its own `workdir`. Its first attempt changes the files there and fails.
The second attempt must find exactly those changes, and its artifact must contain them.

The cases put the code snapshot, `inputs`, `files` and an artifact at, above and below that path. Together they contain
every pair of such choices.
"""

import json
from itertools import combinations, product
from pathlib import Path
from typing import Any, NamedTuple

import ffd

WAIT_S = 280
CHECKPOINT = "a/out"
SNAPSHOT = {"a/out/step": "code", "a/out/gone": "code", "a/out/sub/code": "code", "a/beside": "code"}
INPUTS = {  # path -> the artifact of the task `base` that it receives
    "a": {"out/step": "parent", "out/gone": "parent", "beside": "parent"},
    "a/out": {"step": "equal", "gone": "equal"},
    "a/out/step": {"": "child"},
}
# All replicas list the files before any of them changes one. The lists become part of the artifact.
SCRIPT = """
show() { find -L a -type f ! -name 'listed-*' | LC_ALL=C sort |
  while read -r f; do echo "$f=$(cat "$f")"; done | xargs; }
mkdir -p a/out/sub; listing=$(show); printf %s "$listing" >a/out/sub/listed-$FFD_ATTEMPT-$FFD_RANK
if [ $FFD_RANK != 0 ]; then printf rank >a/from-rank; exit; fi
until [ -e a/out/sub/listed-$FFD_ATTEMPT-$LAST_RANK ]; do sleep 0.1; done
rm -f a/out/gone; printf saved >a/out/step; printf saved >a/out/sub/new; printf private >a/beside
ln -sf sub/new a/out/last
test $FFD_ATTEMPT = 2
"""
GANG = {"gang": 2, "resources": {"gpus": 1}}
SAVED = dict.fromkeys(("a/out/step", "a/out/sub/new", "a/out/last"), "saved")


class Case(NamedTuple):
    has_code: bool
    input: str
    file: str
    artifact: str
    gang: int

    def is_valid(self) -> bool:
        """Return whether `inputs` and `files` are disjoint, as the compiler requires."""
        return not (self.input and f"{self.file}/".startswith(f"{self.input}/"))

    def initial_files(self) -> dict[str, str]:
        files = dict(SNAPSHOT) if self.has_code else {}
        if self.input:
            files = {path: text for path, text in files.items() if not f"{path}/".startswith(f"{self.input}/")}
            files |= {f"{self.input}/{path}".rstrip("/"): text for path, text in INPUTS[self.input].items()}
        return files | ({self.file: "file"} if self.file else {})

    def task(self, name: str) -> dict[str, Any]:
        task = {
            "run": SCRIPT,
            "workdir": name,
            "env": {"LAST_RANK": str(self.gang - 1)},
            "checkpoint": {"path": CHECKPOINT},
            "retry": {"max": 1, "backoff": "1ms"},
            "artifacts": {"out": {"path": self.artifact, "store": True}},
        }
        if self.input:
            uri = f"${{{{ tasks.base.artifacts.i{list(INPUTS).index(self.input)}.uri }}}}"
            task["inputs"] = {self.input: {"uri": uri, "read_only": self.has_code}}  # It must be copied either way.
        return task | ({"files": {self.file: "file"}} if self.file else {}) | (GANG if self.gang > 1 else {})


def pairwise_cases() -> list[Case]:
    """Choose a few cases that together have every valid pair of choices."""
    choices = (False, True), ("", *INPUTS), ("", "a/out/step", "a/out/sub/f", "a/beside"), ("a", "a/out", "a/out/sub")
    cases = [case for values in product(*choices, (1, 2)) if (case := Case(*values)).is_valid()]
    pairs = {case: set(combinations(enumerate(case), 2)) for case in cases}
    missing, chosen = set().union(*pairs.values()), []
    while missing:
        chosen.append(max(cases, key=lambda case: len(pairs[case] & missing)))
        missing -= pairs[chosen[-1]]
    return chosen


def check_checkpoint_paths(client: ffd.Daemon, project: Path, cases: list[Case], **fields: Any) -> None:
    """Run and check the cases. Every task gets `fields`."""
    named = {f"t{number}": case for number, case in enumerate(cases)}
    trees = enumerate(INPUTS.values())
    base = {f"i{number}/{path}".rstrip("/"): text for number, tree in trees for path, text in tree.items()}
    artifacts = {f"i{number}": {"path": f"i{number}", "store": True} for number in range(len(INPUTS))}
    tasks = {"base": {"run": "true", "files": base, "artifacts": artifacts}}
    tasks |= {name: case.task(name) for name, case in named.items()}
    tasks = {name: task | fields for name, task in tasks.items()}
    files = {f"{name}/{path}": text for name in named if named[name].has_code for path, text in SNAPSHOT.items()}
    code = {"include": [f"/{name}/" for name in named if named[name].has_code]}
    for path, text in {**files, "flow.json": json.dumps({"code": code, "fail_fast": False, "tasks": tasks})}.items():
        (project / path).parent.mkdir(parents=True, exist_ok=True)
        (project / path).write_text(text)
    run = client.submit(project / "flow.json").wait(WAIT_S)
    assert run.state == "succeeded", [(row["task"], named.get(row["task"]), row["reason"]) for row in run.tasks]
    for name, case in named.items():
        first = case.initial_files()
        second = {path: text for path, text in first.items() if path != "a/out/gone"} | SAVED
        final = second | {"a/beside": "private"} | ({"a/from-rank": "rank"} if case.gang > 1 else {})
        for (attempt, expected), rank in product(enumerate((first, second), start=1), range(case.gang)):
            listing = " ".join(f"{path}={text}" for path, text in sorted(expected.items()))
            final[f"a/out/sub/listed-{attempt}-{rank}"] = listing
        target = project.parent / f"{project.name}-{name}"
        run[name].download("out", target / case.artifact)
        stored = {str(path.relative_to(target)): path.read_text() for path in target.rglob("*") if path.is_file()}
        assert stored == {path: text for path, text in final.items() if path.startswith(f"{case.artifact}/")}, case
