"""Values for the shell scripts that tests write."""

import shlex
import sys

PYTHON = shlex.quote(sys.executable)  # The checkout's path may contain a space.
