"""Compare a workflow that uses tuples, lists of pickles and files, dicts, ranges and dataclasses with plain Python.

The expected result comes from the same file, run with a stand-in for `ffd` in which each step is an ordinary call.
"""

import contextlib
import importlib.util
import json
import sys
import types
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

import ffd
from ffd.sdk.calls import wait

WAIT_S = 300
FLOW = """
import dataclasses, os, pathlib, typing
from fractions import Fraction
import ffd

task = ffd.task(cache=True, **OPTIONS)

@dataclasses.dataclass(frozen=True)
class Rate:
    start: float = 0.5

@dataclasses.dataclass(frozen=True)
class Config:
    size: int
    name: str = "part"
    rate: Rate = Rate(0.25)

class Fit(typing.NamedTuple):
    loss: float
    model: ffd.Pickled[set]

class Files(typing.TypedDict):
    tables: list[ffd.File]
    count: int

@task
async def split(config: Config) -> tuple[list[ffd.Pickled[Fraction]], ffd.Pickled[set], float]:
    return [Fraction(index, 7) for index in range(config.size)], {config.name}, config.rate.start

@task
def write(name: str, size: int) -> Files:
    os.makedirs("out/a folder", exist_ok=True)
    paths = [pathlib.Path(f"out/{name} #{index}.csv") for index in range(size)]
    for path in (*paths, pathlib.Path("out/a folder/inner")):
        path.write_text(path.name.upper())
    return {"tables": [*paths, ffd.File("out/a folder")], "count": size}

@task
def fit(part: ffd.Pickled[Fraction], names: ffd.Pickled[set]) -> Fit:
    assert len(list(pathlib.Path("ffd-inputs").rglob("*"))) <= 2  # An item fetches no other part.
    return Fit(float(-part), {str(part), *names})

@task
def read(table: ffd.File) -> dict[str, str]:
    path = pathlib.Path(table)
    return {"name": path.name, "text": (path / "inner" if path.is_dir() else path).read_text()}

@task
def bounds(index: int) -> tuple[int, float]:
    return index - 1, 2

@task
def nothing() -> tuple[ffd.Pickled[int], ...]:
    return ()

@task
def report(best: ffd.Pickled[set], parts: list[ffd.Pickled[Fraction]], none: list[ffd.Pickled[int]],
           last: ffd.File, values: list) -> dict:
    return {"best": sorted(best), "parts": list(map(str, parts)), "none": none, "last": os.path.basename(last),
            "values": values}

@ffd.workflow
def inspect(table: ffd.File):
    return read.step(table)["name"]

@ffd.workflow
def prepare(config: Config):
    parts, names, rate = split.step(config)
    return parts, names, rate * 2

@ffd.workflow
def flow(n: int, config: Config = Config(2, "default")):
    parts, names, rate = prepare.step(config)
    fits = fit.map(part=parts, fixed={"names": names})
    files = write.step(config.name, config.size)
    texts = read.map(table=files["tables"])["text"]
    low, high = bounds.step(n)
    rows = bounds.options(name="rows").map(index=range(n))
    values = [rate, config.rate.start * n, texts, inspect.map(table=files["tables"]), low, high * rate, rows]
    return report.step(fits.model[fits.loss.argmin()], parts, nothing.step(), files["tables"][-1], values)
"""


class _Results(list):
    """The results of a plain `map`, which can be read by column."""

    def __getattr__(self, name: str) -> _Results:
        return _Results(getattr(each, name) for each in self)

    def __getitem__(self, key: Any) -> Any:
        return [each[key] for each in self] if isinstance(key, str) else super().__getitem__(key)

    def argmin(self) -> int:
        return self.index(min(self))


class _Plain:
    """A task or workflow that runs at once."""

    def __init__(self, function: Any) -> None:
        self._function = function

    def options(self, **fields: Any) -> _Plain:
        return self

    def step(self, *args: Any, **kwargs: Any) -> Any:
        result = self._function(*args, **kwargs)
        if not isinstance(result, types.CoroutineType):
            return result
        try:
            result.send(None)
        except StopIteration as stop:
            return stop.value

    def map(self, fixed: dict[str, Any] | None = None, **lists: Any) -> _Results:
        ((name, values),) = lists.items()
        return _Results(self.step(**(fixed or {}), **{name: value}) for value in values)


def _load(path: Path) -> Any:
    spec = importlib.util.spec_from_file_location(path.stem, path)
    module = sys.modules[path.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _in_plain_python(path: Path, n: int, config: dict[str, Any]) -> Any:
    stand_in = types.SimpleNamespace(task=lambda **_: _Plain, workflow=_Plain, File=ffd.File, Pickled=ffd.Pickled)
    with mock.patch.dict(sys.modules, ffd=stand_in), contextlib.chdir(path.parent.parent):
        module = _load(path)
        rate = {"rate": module.Rate(**config["rate"])} if "rate" in config else {}
        return json.loads(json.dumps(module.flow.step(n, module.Config(**config | rate))))


def reused_count(run: ffd.Run, task: str) -> int:
    return wait(run._calls.task(task)).get("reused_count", 0)


def check_forms(client: ffd.Daemon, directory: Path, seed: int) -> None:
    """Run the workflow, and again with a longer range, so that its last task reads lists that come from the cache."""
    rng = Random(seed)
    path = directory / "project" / f"forms_{seed}.py"
    path.parent.mkdir(parents=True)
    path.write_text(FLOW.replace("OPTIONS", repr({"typed": True} if seed % 2 else {})))
    n = rng.randint(0, 2)
    config = {"size": rng.randint(1, 2), **rng.choice([{}, {"name": "é"}, {"rate": {}}, {"rate": {"start": 3}}])}
    for run_number in range(2):
        expected = _in_plain_python(path, n, config)
        with mock.patch.dict(sys.modules):
            run = client.submit(_load(path).flow, n=n, config=config)
        assert run.wait(WAIT_S).state == "succeeded", (run.why(), run.logs())
        assert run["report"].outputs["result"] == expected
        assert not run.doubts
        assert reused_count(run, "fit") == run_number * config["size"]
        n += 1
