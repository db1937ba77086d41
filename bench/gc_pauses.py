"""Run the command line, and write the start time and duration of each garbage collection to stderr."""

import gc
import os
import re
import time

from ffd.cli.main import main


class Stopwatch:
    """A callback for `gc.callbacks`."""

    began_s = 0.0

    def __call__(self, phase: str, details: dict[str, int]) -> None:
        if phase == "start":
            self.began_s = time.monotonic()
        else:
            os.write(2, f"gc {self.began_s:f} {time.monotonic() - self.began_s:f}\n".encode())


def longest_pause_ms(stderr: str, since_s: float) -> float:
    pauses = re.findall(r"gc ([\d.]+) ([\d.]+)\n", stderr)
    return max((1000 * float(took_s) for began_s, took_s in pauses if float(began_s) >= since_s), default=0)


if __name__ == "__main__":
    gc.callbacks.append(Stopwatch())
    main()
