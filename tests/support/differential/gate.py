"""Stop a task at a known point until the test has acted, so that no trial depends on timing.

`edited_projects` installs this module so that each Python process imports it at startup.
"""

import os
import sys
import time

MAIN_PROGRAMS = ("main.py", "t.py", "sweep.py", "<string>")


def _wait_at(point):
    base = os.environ.get("GATE")
    if base and os.path.exists(f"{base}.{point}"):
        os.rename(f"{base}.{point}", f"{base}.waiting")
        while os.path.exists(f"{base}.waiting"):
            time.sleep(0.01)


def pause():
    _wait_at("pause")


def _on_event(event, arguments):
    """Wait once Python has read its main program, as it would during `import torch`."""
    if event == "exec" and getattr(arguments[0], "co_filename", "").endswith(MAIN_PROGRAMS):
        frame = sys._getframe()
        while frame and frame.f_globals.get("__name__") != "site":
            frame = frame.f_back
        if frame is None:
            _wait_at("start")


if os.path.exists(os.environ.get("GATE", "") + ".start"):
    sys.addaudithook(_on_event)
