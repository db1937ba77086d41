"""How things are shown to people, whatever shows them: words, names, durations, the picture of a running workflow.

Used by the command line and the dashboard. Pure but for the clock and the terminal's size in `terminal`.
Never here: what to fetch, tables, screens.
"""

from ffd import moved

moved.install()
