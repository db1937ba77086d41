"""The arguments and output of `ffd exec` and `ffd port-forward`. `support/e2e/exec_scenario.py` runs both commands."""

from types import SimpleNamespace

import click
import pytest

from ffd.cli.debugging.exec import Printer, exec_
from ffd.cli.debugging.port_forward import port_forward
from ffd.proto.ffd.v1.exec_pb2 import ExecResponse


def ports(text: str) -> tuple[int, int]:
    return port_forward.make_context("port-forward", ["llm/train", "--", text]).params["ports"]


def test_the_local_port_defaults_to_the_remote_one() -> None:
    assert [ports(text) for text in ("6006", "80:6006", ":6006", "0:1")] == [
        (6006, 6006),
        (80, 6006),
        (0, 6006),
        (0, 1),
    ]
    for text in ("0", "80:", "65536", "65536:1", "host:80", "1:2:3", "-1", ""):
        with pytest.raises(click.BadParameter, match="expected a port"):
            ports(text)


def test_a_command_whose_reader_has_gone_does_not_succeed() -> None:
    def call(work: object) -> int:
        raise BrokenPipeError

    session = SimpleNamespace(call=call, no_input=True)
    assert exec_.callback.__wrapped__(session, None, ("yes",), None, False) == 141


@pytest.mark.anyio
async def test_lines_of_different_ranks_are_not_mixed(capfd: pytest.CaptureFixture[str]) -> None:
    printer = Printer(has_prefixes=True)
    for response in (
        ExecResponse(rank=2, stdout=b"a"),
        ExecResponse(rank=0, stdout=b"x\ny", stderr=b"oops\n"),
        ExecResponse(rank=2, stdout=b"b\n", exit_code=3),
        ExecResponse(rank=1, error="the task ended"),
        ExecResponse(rank=0, exit_code=0),
    ):
        await printer.show(response)
    assert capfd.readouterr() == ("0: x\n2: ab\n0: y\n", "0: oops\nrank 2: exit code 3\nrank 1: the task ended\n")
    assert printer.exit_code() == 7
