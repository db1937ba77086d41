"""A Python package index on this machine, with the wheels that the example project needs."""

import re
import sys
from contextlib import contextmanager
from pathlib import Path

from support.servers.lifecycle import Server, free_ports, installed, responds, run

PROJECT = Path(__file__).parents[3] / "config" / "examples" / "digits"


def wheels(python=f"{sys.version_info.major}.{sys.version_info.minor}"):
    """Return a simple index, NAME/WHEEL, for the Python version `python`. The first call downloads the wheels."""

    def install(directory):
        run(sys.executable, "-m", "venv", directory / "pip")
        options = ("--only-binary", ":all:", "--dest", directory, "--requirement", PROJECT / "requirements.txt")
        run(directory / "pip" / "bin" / "pip", "download", "--python-version", python, *options)
        for wheel in directory.glob("*.whl"):
            package = directory / "simple" / re.sub(r"[_.]+", "-", wheel.name.partition("-")[0]).lower()
            package.mkdir(parents=True)
            wheel.rename(package / wheel.name)

    return installed(f"wheels-{python}", "simple/scikit-learn", install) / "simple"


@contextmanager
def package_index(packages, directory, host="127.0.0.1"):
    """Serve the directory `packages`, and yield the URL of the index."""
    (port,) = free_ports(1)
    url = f"http://{host}:{port}/"
    command = [sys.executable, "-m", "http.server", "--bind", host, "--directory", packages, port]
    with Server(command, directory, lambda: responds(url)):
        yield url
