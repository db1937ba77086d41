"""Test that messages about the cluster point to the right cause."""

import pytest

from ffd.core.pages import NodePage
from ffd.display import formatting
from ffd.plugins.runtime.kubernetes.api_errors import as_retryable
from ffd.plugins.runtime.kubernetes.client.api import Refused


@pytest.mark.parametrize(
    ("message", "advice"),
    [
        ("ValidatingAdmissionPolicy 'a' with binding 'a' denied request", "change the admission policy"),
        ('admission webhook "a" denied the request', "change the admission policy"),
        ('User "ffd" cannot patch resource "pods"', "apply the manifests"),
    ],
)
def test_advice_matches_the_cause_of_a_denial(message: str, advice: str) -> None:
    assert advice in as_retryable(Refused(403, "Forbidden", message)).message


def test_the_node_list_names_slices() -> None:
    assert formatting.gpus(NodePage(name="a", mig={"1g.5gb": 7}, mig_free={"1g.5gb": 5})) == "2/7 1g.5gb"
