"""Installing ffd holds back none of the packages that a user's project may need."""

import tomllib
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]
# The only packages that may have an upper bound, with the reason. Such a bound applies to every project that uses ffd.
# A marker does not confine it, because a lock for all platforms prefers one version that fits them all.
BOUNDED = {
    "cel-expr-python": "another version could evaluate a stored expression differently",
    "grpclib": "ffd uses its private attributes",
    "protobuf": "generated code is guaranteed to work only with nearby major versions",
}


def test_only_the_listed_dependencies_have_an_upper_bound() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [line for name, lines in project["optional-dependencies"].items() if name != "dev" for line in lines]
    requirements = [Requirement(line) for line in project["dependencies"] + extras]
    bounded = {
        requirement.name
        for requirement in requirements
        if requirement.url or any(bound.operator not in (">=", ">", "!=") for bound in requirement.specifier)
    }
    assert bounded == BOUNDED.keys()
