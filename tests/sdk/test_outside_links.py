"""A link out of an artifact is not followed to a file whose content shows credentials."""

from pathlib import Path

import pytest

from ffd.portable.outside_links import may_follow

SETTINGS = "HF_TOKEN=hf_madeup_0123456789\n"
PEM = "-----BEGIN {0}-----\nbWFkZXVw\n-----END {0}-----\n".format


@pytest.mark.safety
@pytest.mark.parametrize(
    ("link", "target", "text", "is_followed"),
    [
        ("settings", "prod.env", SETTINGS, False),
        ("prod.env", "settings", SETTINGS, False),
        ("tls", "server.pem", PEM("PRIVATE KEY"), False),
        ("server.pem", "4f1c", PEM("PRIVATE KEY"), False),
        ("train.env", "train.env", "LR=0.1\n", True),
        ("ca.pem", "ca.pem", PEM("CERTIFICATE"), True),
    ],
)
def test_the_content_decides_under_either_name(tmp_path: Path, link: str, target: str, text: str, is_followed: bool):
    (tmp_path / "model").mkdir()
    (tmp_path / target).write_text(text)
    (tmp_path / target).chmod(0o644)
    (tmp_path / "model" / link).symlink_to(tmp_path / target)
    (tmp_path / "model/directory").symlink_to(tmp_path)
    assert may_follow(f"{tmp_path}/model/{link}") == is_followed
    if "." in target:
        assert may_follow(f"{tmp_path}/model/directory", below=target) == is_followed
