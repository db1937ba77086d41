"""Text formatting and workflow progress tracking, shared by the CLI and the dashboard.

This package makes no API calls. Only the `terminal` module reads the clock or accesses the terminal.
"""

from ffd._compat import moved

moved.install()
