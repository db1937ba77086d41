"""The resource, image and code options that `ffd shell`, `ffd run` and `ffd submit` share."""

import math
from collections.abc import Callable, Mapping
from typing import Any

import click

RESOURCES = ("gpus", "gpu_type", "cpus", "memory")


def option_group[C: Callable[..., Any]](*options: Any) -> Callable[[C], C]:
    """Combine click options into one decorator. `--help` lists them in this order."""

    def decorate(command: C) -> C:
        for option in reversed(options):
            command = option(command)
        return command

    return decorate


task_options = option_group(
    click.option("--gpus", type=float, metavar="N", help="The GPUs for each replica. Replicas can share a node."),
    click.option("--gpu-type", metavar="MODEL", help="The GPU model, such as H100."),
    click.option("--cpus", metavar="N", help="The number of CPUs."),
    click.option("--memory", metavar="SIZE", help="The amount of memory, such as 32Gi."),
    click.option("--image", help="The container image."),
)


def given_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that the user has set. Raise `click.UsageError` if the shared ones are invalid."""
    given = {name: value for name, value in options.items() if value is not None and value is not False and value != ()}
    if not math.isfinite(given.get("gpus", 0)):
        raise click.BadParameter("expected a number", param_hint="--gpus")
    if "code_dir" in given and "no_code" in given:
        raise click.UsageError("--code cannot be combined with --no-code")
    return given


def task_fields(given: Mapping[str, Any], inherits_gpus: bool = False) -> dict[str, Any]:
    """Convert options to the fields of a task. --gpu-type implies one GPU, unless another task provides the number."""
    resources = {name: given[name] for name in RESOURCES if name in given}
    if "gpus" in resources or not inherits_gpus:
        gpus = resources.get("gpus", 1.0 if "gpu_type" in resources else 0.0)
        resources["gpus"] = int(gpus) if gpus.is_integer() else gpus
    return {"resources": resources} | {name: given[name] for name in ("image", "timeout") if name in given}
