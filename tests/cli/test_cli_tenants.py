"""Tests for the requests that the tenant, quota and share commands send."""

from typing import Any

import click
import pytest
from support.cli.cli_network import Ffd, Network

from ffd.cli.capacity.tenants import read_changes
from ffd.errors import Refusal
from ffd.protocol.role_shapes import RoleBinding


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("gpus=64", {"gpus": {"nominal": "64", "borrow_max": 0, "lend_max": None}}),
        ("gpus=64 gpus.borrow=16", {"gpus": {"nominal": "64", "borrow_max": "16", "lend_max": None}}),
        ("gpus=64 gpus.borrow=any gpus.lend=8", {"gpus": {"nominal": "64", "borrow_max": None, "lend_max": "8"}}),
        ("gpus/H100.nominal=32", {"gpus/H100": {"nominal": "32"}}),
        ("gpus/1g.10gb=3", {"gpus/1g.10gb": {"nominal": "3", "borrow_max": 0, "lend_max": None}}),
        ("memory.lend=all memory=2Ti", {"memory": {"nominal": "2Ti", "borrow_max": 0, "lend_max": None}}),
        ("cpus.lend=all", {"cpus": {"lend_max": None}}),
        ("gpus=1.5 pods=none", {"gpus": {"nominal": "1.5", "borrow_max": 0, "lend_max": None}, "pods": None}),
    ],
)
def test_quota_changes_are_parsed(words: str, expected: dict[str, Any]) -> None:
    assert read_changes(tuple(words.split())) == expected


@pytest.mark.parametrize("word", ["gpus", "gpus=", "=3", ".nominal=3", ""])
def test_malformed_quota_change_is_a_usage_error(word: str) -> None:
    with pytest.raises(click.BadParameter, match="expected RESOURCE=AMOUNT"):
        read_changes((word,))


def test_each_command_sends_one_request_with_its_idempotency_key(ffd: Ffd, network: Network) -> None:
    for line in (
        "tenant set a --disable --idempotency-key k",
        "tenant set a --enable --weight 2",
        "tenant move a/b c",
        "share set a 0.5",
        "quota set / pods=9",
        "tenant rm a/b",
    ):
        assert ffd(*line.split()).exit_code == 0
    unset = {"weight": None, "enabled": None}
    assert network.calls_to("set_tenant") == [
        {"tenant": "a", **unset, "enabled": False, "key": "k"},
        {"tenant": "a", "weight": 2.0, "enabled": True, "key": ""},
        {"tenant": "a/b", "parent": "c", "key": ""},
        {"tenant": "a", "weight": 0.5, "key": ""},
    ]
    assert network.calls_to("remove_tenant") == [{"tenant": "a/b", "key": ""}]
    (call,) = network.calls_to("set_quota")
    assert (call["tenant"], list(call["changes"])) == ("/", ["pods"])


def test_setting_a_quota_names_the_tasks_that_it_stops(ffd: Ffd, network: Network) -> None:
    network.quota_preview = ("the new quota of lab preempts 1 task: a.1/t in other",)
    assert ffd("quota", "set", "lab", "gpus=8", "--dry-run").stdout == f"{network.quota_preview[0]}\n"
    assert not network.calls_to("set_quota")
    assert f"warning: {network.quota_preview[0]}" in ffd("quota", "set", "lab", "gpus=8").stderr
    assert len(network.calls_to("set_quota")) == 1


def test_removing_a_tenant_warns_of_what_its_project_keeps(ffd: Ffd, network: Network) -> None:
    network.role_bindings = [RoleBinding("user:ana", project, "read", "ffd role grant") for project in ("*", "lab")]
    assert ffd("tenant", "rm", "lab/old").stderr == ""  # inherited roles do not belong to the project
    assert "warning: project lab still has roles (`ffd role ls`)\n" in ffd("tenant", "rm", "lab").stderr
    network.fail["roles"] = Refusal("unknown method", code="unsupported")
    assert ffd("tenant", "rm", "lab").exit_code == 0


@pytest.mark.parametrize(
    "words", ["gpus=4 gpus.nominal=8", "gpus.nominal=8 gpus=4", "gpus=4 gpus=none", "gpus.borrow=16 gpus=64"]
)
def test_contradictory_quota_changes_are_a_usage_error(words: str) -> None:
    with pytest.raises(click.BadParameter, match="conflicts with a later argument"):
        read_changes(tuple(words.split()))


@pytest.mark.parametrize("words", ["gpus=none gpus=4", "memory=1Gi memory=1024Mi", "gpus.nominal=4.0 gpus=4"])
def test_quota_changes_that_agree_mean_the_last_one(words: str) -> None:
    assert read_changes(tuple(words.split())) == read_changes((words.split()[-1],))
