"""Secrets in the texts that the SDK shows to a project's readers, such as the values of a work queue."""

import json

import pytest

from ffd.sdk.task_api.masking import hide_secrets, mask_for_display, mask_names, restore_secrets

LINES = ["https://store.example/a?sig=madeup111", 'https://store.example/"b"?sig=madeup222']
SECRETS = {"URLS": "\r\n".join(LINES), "SHORT": "hunter22", "LONG": "hunter22-madeup333"}


@pytest.fixture(autouse=True, params=[list, reversed])
def secrets(request, monkeypatch):
    monkeypatch.setenv("FFD_SECRET_NAMES", ",".join(request.param(SECRETS)))
    for name, value in SECRETS.items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize(("name", "part"), [*SECRETS.items(), *(("URLS", line) for line in LINES)])
def test_no_part_of_a_secret_is_shown_and_a_checkpoint_stays_whole(name, part):
    value = {"url": f"get {part} now"}
    assert json.loads(mask_for_display(json.dumps(value))) == {"url": f"get ***SECRET:{name}*** now"}
    stored = hide_secrets(json.dumps(value))
    assert "madeup" not in stored and "hunter" not in stored
    assert restore_secrets(json.loads(stored)) == value
    assert mask_names({f"loss/{part}": 1}) == {"loss/***": 1}


def test_ordinary_lines_of_a_secret_stay_in_other_text(monkeypatch):
    monkeypatch.setenv("URLS", "[default]\nregion = eu\nresearch\n")
    value = {"path": "/data/research/x", "note": "the [default] has region = eu"}
    assert json.loads(hide_secrets(json.dumps(value))) == value
    assert mask_names({"research/loss": 1}) == {"research/loss": 1}
    assert json.loads(hide_secrets('["research", "region = eu"]')) == ["***SECRET:URLS:3***", "***SECRET:URLS:2***"]


def test_a_secret_is_not_found_in_the_placeholder_of_another(monkeypatch):
    monkeypatch.setenv("SHORT", "SECRET")
    value = {"key": SECRETS["LONG"]}
    stored = json.loads(hide_secrets(json.dumps(value)))
    assert stored == {"key": "***SECRET:LONG***"} and restore_secrets(stored) == value


def test_a_metrics_name_hides_a_secret_that_contains_another():
    assert mask_names({f"loss/{SECRETS['LONG']}": 1}) == {"loss/***": 1}


def test_a_checkpoint_hides_all_of_a_secret_that_contains_another(monkeypatch):
    url = "postgres://admin1:hunter2pass@db/x"
    for name, value in {"FFD_SECRET_NAMES": "DB_USER,DB_URL", "DB_USER": "admin1", "DB_URL": url}.items():
        monkeypatch.setenv(name, value)
    stored = json.loads(hide_secrets(json.dumps({"url": url})))
    assert stored == {"url": "***SECRET:DB_URL***"}
    assert restore_secrets(stored) == {"url": url}
