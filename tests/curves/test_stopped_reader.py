"""The reader ends normally when the task wrapper is stopped before it."""

import socket
import threading

import pytest

from ffd.runner.curves.event_directory import Places
from ffd.runner.curves.reader import FRAME, OUTPUT, Reader, Request
from ffd.runner.curves.sender import Sender


@pytest.mark.parametrize("is_reader_ready", [False, True])
def test_the_last_points_are_sent_after_the_wrapper_is_gone(is_reader_ready: bool) -> None:
    wrapper, connection = socket.socketpair()
    line = b"step 7 loss 1\n"
    wrapper.sendall(FRAME.pack(OUTPUT, len(line)) + line)
    steps = []

    def post(route: str, body: dict) -> dict:
        steps.append(body["step"])
        return {"is_kept": True, "next_report_ms": 0, "ignored": [], "stop_reason": ""}

    def stop_wrapper() -> None:
        wrapper.recv(1, socket.MSG_PEEK)  # Closing a socket that has unread data resets it.
        wrapper.close()

    if is_reader_ready:
        threading.Thread(target=stop_wrapper).start()
    else:
        wrapper.close()
    regex = r"step (?P<step>\d+) loss (?P<loss>\S+)"
    request = Request(tensorboard="", regex=regex, outputs=[], places=Places("", "", None, 0), has_checkpoint=False)
    with connection:
        Reader(request, connection, connection.fileno(), Sender(post, 0)).run()
    assert steps == [7]
