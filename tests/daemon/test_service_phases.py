"""How the daemon reads a service's report of a restart, and finds the error in its log."""

from types import SimpleNamespace
from typing import Any

import pytest

from ffd.core.model import AttemptId
from ffd.daemon.backend.service_phases import _output_of_run, _parse_restart
from ffd.errors import Refusal, Unavailable

PARTS = {"number": "2", "code": "-9", "age_ms": "5", "line": "restart 2", "previous_line": "restart 1"}


@pytest.mark.parametrize(
    "change", [{"number": "0"}, {"number": "x"}, {"code": "9" * 30}, {"age_ms": "-1"}, {"line": ""}], ids=str
)
def test_a_malformed_report_is_refused(change: dict[str, str]) -> None:
    with pytest.raises(Refusal, match="expected the description of a restart"):
        _parse_restart(PARTS | change)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("log", "output"),
    [
        (b"first\nffd: restart 1\nsecond\nffd: restart 2\nthird\n", b"\nsecond\n"),
        (b"second, without its start\nffd: restart 2\n", b"second, without its start\n"),
        (b"first\nffd: restart 1\nsecond\n", None),
        (None, None),
    ],
)
async def test_only_the_output_of_the_failed_run_is_searched(log: bytes | None, output: bytes | None) -> None:
    async def read(*arguments: object) -> SimpleNamespace:
        if log is None:
            raise Unavailable("the log store is down")
        return SimpleNamespace(data=log)

    deps: Any = SimpleNamespace(logs=SimpleNamespace(read=read))
    assert await _output_of_run(deps, AttemptId(1, "t", 0, 1), 1, _parse_restart(PARTS)) == output
