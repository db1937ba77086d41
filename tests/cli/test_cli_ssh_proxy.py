"""The arguments of `ffd ssh-proxy`, and its extra. `support/e2e/ssh_scenario.py` runs the command."""

import sys
from importlib import metadata

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st
from packaging.requirements import Requirement

from ffd.cli.debugging.ssh_proxy import ssh_proxy, target_of
from ffd.cli.refs import Target
from ffd.cli.session import Session
from ffd.core.spec_rules.scalars import NAME, WORKFLOW_NAME
from ffd.errors import Refusal


@pytest.mark.parametrize(
    ("host", "target"),
    [
        ("shell.7.ffd", Target("shell.7")),
        ("shell.ffd", Target("shell")),
        ("LLM-v2.3.Train_1.FFD.", Target("llm-v2.3", "train_1")),
        ("llm.train.ffd", Target("llm", "train")),
        ("ffd.1.ffd.ffd", Target("ffd.1", "ffd")),
        ("ffd", Target("ffd")),
        ("llm.3/eval[2].1", Target("llm.3", "eval", item=2, rank=1)),
    ],
)
def test_a_host_name_or_a_reference_selects_the_task(host: str, target: Target) -> None:
    assert target_of(host) == target


@given(st.from_regex(WORKFLOW_NAME, fullmatch=True), st.integers(1, 10**9), st.from_regex(NAME, fullmatch=True))
def test_every_task_has_a_host_name(workflow: str, number: int, task: str) -> None:
    assert target_of(f"{workflow}.{number}.{task}.ffd") == Target(f"{workflow}.{number}", task)


@pytest.mark.parametrize(
    "name", ["", "a..b", "a.1.2", "a.1.b.2", "a.b.c", "a b", "$(a)", "a;b", "a/b", "-a", "a\n", "ä"]
)
def test_other_host_names_are_refused(name: str) -> None:
    with pytest.raises(click.BadParameter, match=r"expected RUN\.ffd or RUN\.TASK\.ffd"):
        target_of(f"{name}.ffd")


def test_a_missing_library_names_the_extra(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setitem(sys.modules, "asyncssh", None)
    with pytest.raises(Refusal, match="needs the package asyncssh") as raised:
        ssh_proxy.callback.__wrapped__(Session(), "shell.7.ffd", None)
    assert "the extra ssh" in raised.value.hint
    assert capfd.readouterr().out == ""


def test_the_extra_sets_no_upper_bound() -> None:
    """An upper bound could downgrade a package in the environment in which a user trains."""
    try:
        indirect = metadata.requires("asyncssh")
    except metadata.PackageNotFoundError:
        pytest.skip("the extra ssh is not installed")
    needed = [each for each in map(Requirement, indirect) if not each.marker or each.marker.evaluate({"extra": ""})]
    needed += [each for each in map(Requirement, metadata.requires("flowforge-daemon")) if each.name == "asyncssh"]
    assert {bound.operator for each in needed for bound in each.specifier} == {">="}
