"""How this copy of ffd was installed: with pip or as one executable, and with or without the compiled core."""

import os
import sys
from importlib.machinery import EXTENSION_SUFFIXES

_PACKAGE_DIR = os.path.dirname(os.path.dirname(__file__))


def bundle_dir() -> str:
    """Return the directory into which the single executable unpacked itself, or "" for any other installation."""
    return sys.prefix if os.path.exists(f"{sys.prefix}/ffd-bundle") else ""


def has_own_environment() -> bool:
    """Return whether ffd's Python is only for ffd, as in the single executable or with `uv tool` or pipx."""
    return any(
        os.path.exists(f"{sys.prefix}/{name}") for name in ("ffd-bundle", "uv-receipt.toml", "pipx_metadata.json")
    )


def extra_hint(extra: str) -> str:
    """Say how to add an extra. A command with the package's name would search PyPI, where ffd is not published."""
    return f"install ffd again with the extra {extra}; see `ffd docs install#extras`"


def is_core_compiled() -> bool:
    """Return whether the core was compiled with mypyc, without importing it."""
    return any(os.path.exists(f"{_PACKAGE_DIR}/core/step{suffix}") for suffix in EXTENSION_SUFFIXES)


def module_command(module: str) -> tuple[str, ...]:
    """Return the command that runs one of ffd's modules in a new process, with the same packages as this process.

    The current directory is never on the import path. If this process ignores PYTHONPATH and PYTHONHOME, as the single
    executable does, the new process ignores them too.
    """
    return (sys.executable, "-I" if sys.flags.isolated else "-P", "-m", module)
