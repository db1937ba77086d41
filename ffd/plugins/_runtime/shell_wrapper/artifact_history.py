"""The shell functions with which the shell wrapper (`artifacts`) finds out who else wrote to an artifact.

Each constant is the text of one shell file, whose header has the details:

    CHANGES         notices that an input changed while the program ran
    LEFTOVERS       notices files that remain from an attempt that did not succeed
    EARLIER_RUNS    compares an artifact with what the same item left at its path in an earlier run
    EARLIER_FILES   moves aside the files that the task created in an earlier run with other work
    SHARING         registers a directory that several items fill together

The wrapper includes a file only if the task needs it. The functions build on those in `artifact_shell`. They keep their
notes in small files beside the artifacts' stored checksums, and find nothing if that directory is not writable.
"""

from ffd._portable.logs_and_caches import LOG_OR_CACHE
from ffd._portable.shell_files import load_shell

CHANGES = load_shell(__file__, "changes.sh")
LEFTOVERS = load_shell(__file__, "leftovers.sh")
EARLIER_RUNS = load_shell(__file__, "earlier_runs.sh", LOG_OR_CACHE=LOG_OR_CACHE)
EARLIER_FILES = load_shell(__file__, "earlier_files.sh")
SHARING = load_shell(__file__, "sharing.sh")
