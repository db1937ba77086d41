"""Test that a local input directory follows a code snapshot's rules for credentials."""

import json
from pathlib import Path

import pytest

from ffd.errors import Refusal
from ffd.sdk.blob_store.input_tree import scan_input
from ffd.sdk.blob_store.transfer import scan_tree
from ffd.sdk.snapshots.tree import Tree

pytestmark = pytest.mark.safety

PEM = "-----BEGIN PRIVATE KEY-----\nbWFkZXVw\n-----END PRIVATE KEY-----\n"
DATA = {
    "a.json": json.dumps({"text": PEM}),
    "ca.pem": PEM.replace("PRIVATE KEY", "CERTIFICATE"),
    "large.key": PEM + "x" * 20_000,
    "train.env": "LR=0.1\nHF_TOKEN=${HF_TOKEN}\n",
}


def write(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def test_credentials_and_the_links_to_them_are_left_out_and_named(tmp_path: Path) -> None:
    write(tmp_path, DATA)
    (tmp_path / "tls").mkdir()
    (tmp_path / "latest").symlink_to("a.json")
    clean = scan_tree(str(tmp_path))
    assert scan_input(str(tmp_path)) == (clean, [])

    write(tmp_path, {"tls/a.pem": PEM, "sa.json": json.dumps({"private_key": PEM}), ".aws/config": ""})
    (tmp_path / "tls/account").symlink_to("../sa.json")
    (tmp_path / "config").symlink_to(".aws/config")
    entries, omitted = scan_input(str(tmp_path))
    assert entries == clean
    assert omitted == [".aws", "config", "sa.json", "tls/a.pem", "tls/account"]
    assert Tree(str(tmp_path)).files.keys() == {entry.path for entry in entries} - {"", "tls"}


@pytest.mark.parametrize(
    ("name", "line"),
    [("prod.env", "HF_TOKEN=hf_madeup_0123456789"), ("web/.npmrc", "registry=https://ana:madeup@x.test")],
)
def test_a_settings_file_with_a_key_is_refused_unless_it_is_the_input(tmp_path: Path, name: str, line: str) -> None:
    write(tmp_path, {name: line})
    with pytest.raises(Refusal, match=f"{name} sets {line.partition('=')[0]}, and everyone"):
        scan_input(str(tmp_path))
    assert scan_input(str(tmp_path / name)) == (scan_tree(str(tmp_path / name)), [])


def test_hidden_files_are_left_out_only_in_the_home_directory(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    write(tmp_path, {".cache/hub/token": "madeup", "data/.zarray": "{}"})
    assert scan_input(str(tmp_path))[1] == [".cache"]
    assert scan_input(str(tmp_path / ".cache"))[1] == scan_input(str(tmp_path / "data"))[1] == []
