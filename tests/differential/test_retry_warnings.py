"""Test on a real daemon that a retry warns about its parameters as a submission does."""

from functools import partial

import pytest
from support.differential.workflow_runner import Runner

from ffd.protocol.shapes import Submission

pytestmark = pytest.mark.slow

SOURCE = b"{name: w, params: {version: 1.5}, tasks: {t: {run: exit 1}}}"


def test_preview_warns_about_a_number_that_loses_digits(runner: Runner) -> None:
    workflow = str(runner.portal.call(runner.client.submit_one, Submission(source=SOURCE)).workflow)
    assert runner.results(workflow).state == "failed"
    update = Submission(source=SOURCE, params_text={"version": "1.20"})
    page = runner.portal.call(partial(runner.client.preview_retry, workflow, document=update))
    assert "`1.20` is parsed as the number 1.2" in page.warnings[0]
