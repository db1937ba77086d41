"""The function `ffd.execute`. `installed.foreground_run` does its work."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ffd.sdk.run_calls import Source
from ffd.sdk.runs import Run, connect


def execute(source: Source, /, *, params: Mapping[str, Any] | None = None, **more_params: Any) -> Run:
    """Run a workflow to its end like `ffd run`, and return the successful run, which has the `results`.

    If no daemon is running and no address is configured, this function starts a temporary one. An interrupt cancels
    the run, and is raised once the tasks have stopped. `source` and the parameters are those of `submit`.

    Raises:
        Refusal: If the daemon rejects the workflow.
        RunFailed: If the run fails or is cancelled.
    """
    return connect().execute(source, params={**(params or {}), **more_params})
