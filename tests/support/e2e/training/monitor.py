"""Report a training program's steps to the monitor at $TRAINING_MONITOR, and notice SIGTERM."""

import os
import select
import signal
import socket


class Monitor:
    def __init__(self):
        self.is_stopping = False
        signal.signal(signal.SIGTERM, self._stop)
        host, port = os.environ["TRAINING_MONITOR"].split(":")
        self._link = socket.create_connection((host, int(port)))

    def _stop(self, *_):
        self.is_stopping = True

    def report(self, step):
        """Report the start of a step, and wait until the monitor responds or the program is asked to stop."""
        self._link.sendall(f"{os.environ['RANK']} {step}\n".encode())
        while not self.is_stopping:
            if select.select([self._link], [], [], 0.05)[0]:
                self._link.recv(1)
                return
