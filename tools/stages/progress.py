"""Remember what a plan has passed, so that a failed or interrupted run can be continued.

Each stage has a directory. These are its files after an interruption, a new commit and a second interruption:

    seed        48151623                 the base of the fresh seeds, so that a failed case runs again unchanged
    selected    ["a", "b", "c"]          the IDs of the stage's tests
    passed      ["a", "08cc87ea"]        appended as soon as a test's teardown has passed
                ["b", "f205a04c-dirty"]

The next run has only `c` left. It then adds the file `result`, which marks the whole stage as passed.
"""

import random
import shutil
import subprocess
from collections import Counter
from collections.abc import Container, Iterable
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from tools.stages.results import Result


class StageProgress:
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    @cached_property
    def commit(self) -> str:
        command = ["env", "git", "describe", "--always", "--dirty"]
        return subprocess.run(command, capture_output=True, text=True).stdout.strip() or "an unknown commit"

    def clear(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)

    def seed(self) -> int:
        """Return the base of the stage's fresh seeds. Draw it on first use."""
        seed = self._read("seed", int) or random.randrange(10**5, 10**8)
        self._write("seed", seed)
        return seed

    def passed_tests(self) -> dict[str, str]:
        """Return the commit on which each test passed."""
        passed = {}
        with suppress(FileNotFoundError):
            for line in (self.directory / "passed").read_bytes().splitlines():
                with suppress(msgspec.DecodeError):  # A run that was killed can leave half a line.
                    test, commit = msgspec.json.decode(line, type=tuple[str, str])
                    passed[test] = commit
        return passed

    def add_passed(self, test: str, commit: str) -> None:
        with (self.directory / "passed").open("ab") as file:
            file.write(b"\n" + msgspec.json.encode((test, commit)))

    def replace_passed(self, passed: dict[str, str]) -> None:
        (self.directory / "passed").write_bytes(b"\n".join(map(msgspec.json.encode, passed.items())))

    def forget(self, tests: Container[str]) -> None:
        """Make the next run repeat these tests."""
        self.set_result(None)
        self.replace_passed({test: commit for test, commit in self.passed_tests().items() if test not in tests})

    def set_selected(self, tests: Iterable[str]) -> None:
        self._write("selected", list(tests))

    def result(self) -> Result | None:
        """Return the stage's result, or None unless the whole stage has passed."""
        return self._read("result", Result)

    def set_result(self, result: Result | None) -> None:
        self._write("result", result)

    def describe(self) -> str:
        """Say what is left of the stage, and on which commits the rest passed."""
        passed, result = self.passed_tests(), self.result()
        parts = [f"{count} passed on {commit}" for commit, count in Counter(passed.values()).items()]
        if result:
            return "done: " + (", ".join(parts) or f"{result.status} on {result.commit}")
        left = [test for test in self._read("selected", list[str]) or () if test not in passed]
        if not left:
            return "; ".join(["left", *parts])
        files = list(dict.fromkeys(test.partition("::")[0] for test in left))
        places = ", ".join(files) if len(files) <= 3 else f"{len(files)} files"
        return "; ".join([f"left: {len(left)} in {places}", *parts])

    def _read(self, name: str, type: Any) -> Any:
        with suppress(FileNotFoundError, msgspec.DecodeError):
            return msgspec.json.decode((self.directory / name).read_bytes(), type=type | None)
        return None

    def _write(self, name: str, value: object) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        (self.directory / name).write_bytes(msgspec.json.encode(value))
