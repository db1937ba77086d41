"""Python 3.9, the oldest version that the standalone SDK supports."""

from support.servers.lifecycle import from_conda_forge, installed


def python39():
    """Return the path of an interpreter that does not have ffd or its dependencies."""
    return installed("python39", "bin/python3", lambda path: from_conda_forge(path, "python=3.9")) / "bin/python3"
