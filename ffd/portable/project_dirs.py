"""Find the bounds of a project, for code snapshots and for the stored files of a job without `code`."""

import os

MARKERS = {  # a directory that contains one of these names is left out
    "pyvenv.cfg": "a virtual environment",
    "conda-meta": "a conda environment",
    "ffd.db": "a daemon's state directory",
}


def home_directory() -> str:
    return os.path.realpath(os.path.expanduser("~"))


def repository_of(directory: str) -> str:
    """Return the root of the git repository that contains the absolute path `directory`, or ""."""
    while not os.path.lexists(os.path.join(directory, ".git")):
        if directory == os.path.dirname(directory):
            return ""
        directory = os.path.dirname(directory)
    return directory
