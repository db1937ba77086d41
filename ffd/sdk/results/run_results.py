"""Read a run's results, and fetch the files among them. Only `load` ever unpickles a file."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from ffd.errors import Refusal
from ffd.portable.notices import clean

Fetch = Callable[[Mapping[str, Any], str], Awaitable[str]]  # downloads an artifact to a path, and returns that path


class Results(dict[str, Any]):
    """A run's results by name. Reading a missing one raises a `KeyError` that says why it is missing.

    Attributes:
        missing: The reason for each declared result that has no value.
    """

    def __init__(self, page: Mapping[str, Any]) -> None:
        super().__init__(page.get("results", {}))
        self.missing: dict[str, str] = page.get("missing_results", {})
        self._handle = page["handle"]
        self._reason = f"its results are: {', '.join([*self, *self.missing])}"
        if not page.get("result_count"):
            self._reason = "return it from the workflow function, or add it to the top-level `outputs`"
        elif not self and not self.missing:
            self._reason = f"the run has not ended; its state is {page['state']}"

    def __missing__(self, name: str) -> Any:
        raise KeyError(clean(f"{self._handle} has no result {name}: {self.missing.get(name, self._reason)}"))


def as_artifact(value: Any) -> Mapping[str, Any] | None:
    """Return the artifact that a value stands for, or None. An expression may give only a stored artifact's URI."""
    from ffd.sdk.results.artifact_download import artifacts_among

    if isinstance(value, str) and value.startswith("ffd://"):
        return {"uri": value}
    return artifacts_among({"": value}).get("")


def result_value(results: Mapping[str, Any], name: str) -> Any:
    """Return the result `name`, or an element of a list, as in `plots[0]`. Raise KeyError if there is none."""
    element = re.fullmatch(r"(.+)\[([0-9]{1,9})\]", name)
    if name in results or not element:
        return results[name]
    values, index = results[element[1]], int(element[2])
    if not isinstance(values, list) or index >= len(values):
        raise KeyError(clean(f"the result {element[1]} has no element {index}"))
    return values[index]


def first_file(value: Any, name: str) -> str:
    """Return the name of the first file in the list result `name`, such as `plots[0]`, or "" if there is none."""
    elements = enumerate(value) if isinstance(value, list) else ()
    return next((f"{name}[{index}]" for index, each in elements if as_artifact(each)), "")


async def load(value: Any, name: str, fetch: Fetch) -> Any:
    """Return the result `value` with each `Pickled` file in it replaced by its object."""
    if artifact := as_artifact(value):
        with tempfile.TemporaryDirectory(prefix="ffd-result-") as directory:
            return _unpickle(await fetch(artifact, os.path.join(directory, "value")), name)
    if isinstance(value, list):
        return [await load(each, name, fetch) for each in value]
    if isinstance(value, dict):
        return {key: await load(each, name, fetch) for key, each in value.items()}
    return value


def _unpickle(path: str, name: str) -> Any:
    import pickle

    from ffd.sdk._authoring.pickle_files import LABEL_START

    if os.path.isfile(path):
        with open(path, "rb") as file:
            if file.read(len(LABEL_START)) == LABEL_START:
                file.seek(0)
                return pickle.load(file)  # noqa: S301 (the caller asks for it)
    raise Refusal(f"the result {name} is a file, and not an ffd.Pickled value", hint=f'use download("{name}")')
