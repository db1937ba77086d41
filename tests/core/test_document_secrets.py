"""Tests for `secrets`, which maps environment variables to secret names. Workflow files never contain the values."""

from typing import Any

import pytest

from ffd.compiler import compile_document


def compiled(secrets: dict[str, Any], **more: Any) -> Any:
    return compile_document({"tasks": {"a": {"run": "true", "secrets": secrets, **more}}})


def test_secret_key_defaults_to_the_variable_name() -> None:
    spec = compiled({"WANDB_API_KEY": "wandb", "HF_TOKEN": "hugging/token"}).spec
    assert spec.tasks[0].secrets == {"WANDB_API_KEY": "wandb/WANDB_API_KEY", "HF_TOKEN": "hugging/token"}


def test_default_secrets_apply_to_all_tasks() -> None:
    tasks = {"a": {"run": "true"}, "b": {"run": "true", "secrets": {"B": "b"}}}
    spec = compile_document({"defaults": {"secrets": {"A": "a"}}, "tasks": tasks}).spec
    assert spec is not None
    assert [task.secrets for task in spec.tasks] == [{"A": "a/A"}, {"A": "a/A", "B": "b/B"}]


@pytest.mark.parametrize(
    ("secrets", "message"),
    [
        ({"A": "hf_SoMeThInG"}, "expected the name of a secret, such as wandb or wandb/api-key, got `hf_SoMeThInG`"),
        ({"A": "../state"}, "expected the name of a secret"),
        ({"A": "a/../b"}, "expected the name of a secret"),
        ({"A": "a/.."}, "expected the name of a secret"),
        ({"A": ""}, "expected the name of a secret"),
        ({"A-B": "a"}, "`A-B` is not a valid variable name"),
        ({"FFD_TOKEN": "a"}, "`FFD_TOKEN` is reserved"),
        ({"TAKEN": "a"}, "TAKEN is set in both `env` and `secrets`"),
    ],
    ids=str,
)
def test_invalid_secrets_are_rejected(secrets: dict[str, Any], message: str) -> None:
    (error,) = compiled(secrets, env={"TAKEN": "x"}).faults
    assert error.message.startswith(message)


def test_hint_names_the_underscore() -> None:
    (error,) = compiled({"HF_TOKEN": "hf_token/HF_TOKEN"}).faults
    assert "no underscores" in error.hint
