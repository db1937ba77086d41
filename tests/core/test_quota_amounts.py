"""Test how a quota's amounts are read and shown, and the changes that depend on what the user saw."""

from random import Random

import pytest

from ffd.core.commands import SetQuota, TenantSet
from ffd.core.pages import QuotaPage
from ffd.core.quota.parsing import parse_bound
from ffd.core.resources import in_units
from ffd.errors import Refusal
from ffd.testing.builders import nodes
from ffd.testing.cluster import Cluster
from ffd.views.quota_amounts import LIMIT_FIELDS, amount_text


@pytest.mark.parametrize("resource", ["gpus", "cpus", "memory", "pods"])
def test_a_shown_limit_is_read_back_exactly(resource: str) -> None:
    rng = Random(resource)
    units = (1 << 20, 10**9, 1 << 30, 1 << 38, 1 << 40, 1_234_567) if resource == "memory" else (1, 125, 1_000)
    for _ in range(300):
        amount = rng.randrange(2_000) * rng.choice(units)
        page = QuotaPage(tenant="a", resource=resource, nominal=in_units(resource, amount))
        assert [parse_bound(resource, field, amount_text(page, field)) for field in LIMIT_FIELDS] == [
            amount,
            None,
            None,
        ]


@pytest.mark.parametrize(("text", "expected"), [("0", 0), (" 512 GiB ", 512 << 30), ("549755813888", 512 << 30)])
def test_a_typed_size_is_read(text: str, expected: int) -> None:
    assert parse_bound("memory", "nominal", text) == expected


@pytest.mark.parametrize("text", ["512", "", "any", "5 12Gi", "-1", "9" * 5_000])
def test_a_size_without_a_meaning_is_refused(text: str) -> None:
    with pytest.raises(Refusal):
        parse_bound("memory", "nominal", text)


@pytest.mark.parametrize("field", ["borrow_max", "lend_max"])
def test_an_empty_value_lifts_no_limit(field: str) -> None:
    with pytest.raises(Refusal):
        parse_bound("gpus", field, " ")


@pytest.mark.parametrize("resource", ["gpus", "gpu-hours/week"])
def test_a_change_can_require_that_the_quota_exists_or_does_not(resource: str) -> None:
    cluster = Cluster(nodes(1))

    def is_accepted(if_exists: bool, key: str = "") -> bool:
        command = SetQuota(tenant="a", changes={resource: {"nominal": 1_000}}, if_exists=if_exists, key=key)
        return isinstance(cluster.send(command)[0], TenantSet)

    assert not is_accepted(True)
    assert is_accepted(False, "key") and is_accepted(False, "key")  # The second is a repeat after a lost response.
    assert not is_accepted(False)
    assert is_accepted(True)
