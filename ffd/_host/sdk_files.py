"""The files of the standalone SDK, which needs Python 3.9 and no other package.

`ffd sdk --copy` and the local runtime write them to a directory. The Kubernetes runtime mounts them into pods.
"""

from __future__ import annotations

from pathlib import Path

from ffd.errors import WrongSettings

PARTS = ("__init__.py", "aio.py", "errors.py", "py.typed", "sdk", "_runner", "_portable", "_compat")
LEFT_OUT = (
    "__pycache__",
    "transport.py",  # gRPC needs dependencies and generated code, so copies use HTTP
    "removed.py",  # old functions of the core and the CLI
)


def sdk_files() -> dict[str, bytes]:
    """Return the contents of the SDK's files in a stable order, keyed by path relative to the `ffd` package."""
    package_dir = Path(__file__).parents[1]
    paths = [path for name in PARTS for path in sorted((package_dir / name).rglob("*.py")) or [package_dir / name]]
    own = {str(path.relative_to(package_dir)): path.read_bytes() for path in paths if path.name not in LEFT_OUT}
    return own | _tomli_files()


def _tomli_files() -> dict[str, bytes]:
    """Return the installed tomli's source and license as the package `ffd._tomli`, without its compiled modules."""
    from importlib.metadata import PackageNotFoundError, distribution  # slow import

    try:
        tomli = distribution("tomli")
    except PackageNotFoundError:
        hint = "install ffd again, e.g. with `pip install -e .` after a `git pull`"
        raise WrongSettings("ffd needs the package tomli, which is not installed", hint=hint) from None
    sources = sorted(Path(str(tomli.locate_file("tomli"))).glob("*.py"))
    files = {f"_tomli/{path.name}": path.read_bytes() for path in sources}
    if license_text := tomli.read_text("licenses/LICENSE") or tomli.read_text("LICENSE"):
        files["_tomli/LICENSE"] = license_text.encode()
    return files
