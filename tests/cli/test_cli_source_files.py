"""Test how the command line and the SDK find and decode workflow, sub-workflow and parameter files."""

import asyncio
import json
import os
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import click
import pytest
import yaml

from ffd.cli.source import read_params, read_source
from ffd.compiler.source import compile_source
from ffd.errors import Refusal
from ffd.sdk import run_calls

MAIN = "# größer\r\ntasks:\r\n  a:\r\n    use: ./sub.yaml\r\n"
SUB = "tasks: {t: {run: echo größer}}"


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def write(path: str, text: str, encoding: str = "utf-8") -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_bytes(text.encode(encoding))


def by_cli(path: str) -> Any:
    source = read_source(path)
    return compile_source(source.data, source.filename, documents=source.documents)


def by_sdk(path: str) -> Any:
    """Compile the request that `ffd.submit` sends."""
    requests = []

    async def ask(method: str, route: str, request: dict[str, Any]) -> dict[str, Any]:
        requests.append(request)
        return {"workflow": 1, "handle": "a.1"}

    calls = SimpleNamespace(project="", address="", ask=ask, variables=dict, _config=None)
    asyncio.run(run_calls.submit(calls, path, {}, "", None, None, run_calls.SubmitOptions()))
    documents = {name: text.encode() for name, text in requests[0].get("documents", {}).items()}
    return compile_source(requests[0]["source"].encode(), path, documents=documents)


def scripts(compiled: Any) -> list[str]:
    assert compiled.spec is not None, compiled.faults
    return [task.script for task in compiled.spec.tasks if task.script]


@pytest.mark.parametrize("client", [by_cli, by_sdk])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_both_clients_read_unicode_encodings(client: Any, encoding: str) -> None:
    write("main.yaml", MAIN, encoding)
    write("sub.yaml", SUB, encoding)
    assert scripts(client("main.yaml")) == ["echo größer"]


def test_utf16_without_a_byte_order_mark_gets_the_same_advice() -> None:
    write("main.yaml", "tasks: {a: {run: x}}", "utf-16-le")
    assert "save the file as UTF-8" in by_cli("main.yaml").faults[0].hint


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
@pytest.mark.parametrize("legacy", ["main.yaml", "sub.yaml"])
def test_both_clients_reject_other_encodings(legacy: str, encoding: str) -> None:
    for name, text in (("main.yaml", MAIN), ("sub.yaml", SUB)):
        write(name, text, encoding if name == legacy else "utf-8")
    fault = by_cli("main.yaml").faults[0]
    assert (fault.message, fault.hint) == ("the file is not valid UTF-8", "save the file as UTF-8")
    with pytest.raises(Refusal, match=f"{legacy}:1: the file is not valid UTF-8"):
        by_sdk("main.yaml")


@pytest.mark.parametrize(
    "main",
    [
        json.dumps({"tasks": {"a": {"use": "./größe.yaml"}}}).replace("/", "\\/"),
        yaml.safe_dump({"tasks": {"a": {"use": "./größe.yaml"}}}),
        "tasks: {a: {use: &file ./größe.yaml}}",
    ],
)
def test_escaped_and_anchored_paths_are_found(main: str) -> None:
    write("main.yaml", main)
    write("größe.yaml", SUB)
    assert scripts(by_cli("main.yaml")) == ["echo größer"]


@pytest.mark.parametrize("client", [by_cli, by_sdk])
def test_parent_of_a_linked_directory_is_the_parent_of_its_target(client: Any) -> None:
    write("app/main.yaml", "tasks: {a: {use: steps/a.yaml}, b: {use: common.yaml}}")
    write("lib/steps/a.yaml", "tasks: {c: {use: ../common.yaml}}")
    for directory in ("app", "lib"):
        write(f"{directory}/common.yaml", f"tasks: {{t: {{run: {directory}}}}}")
    os.symlink("../lib/steps", "app/steps")
    assert scripts(client("app/main.yaml")) == ["lib", "app"]
    os.remove("lib/common.yaml")
    assert client("app/main.yaml").faults[0].message == "cannot find the sub-workflow file `app/steps/../common.yaml`"


def test_random_paths_name_the_file_that_the_operating_system_opens(tmp_path: Path) -> None:
    for directory in ("p", "p/a", "p/a/b", "p/c"):
        write(f"{directory}/x.yaml", f"tasks: {{t: {{run: {directory}}}}}")
    for link, target in (("p/deep", "a/b"), ("p/a/b/up", "../../c"), ("p/c/self", "."), ("p/alias", "c")):
        os.symlink(target, link)
    rng, found_count = Random(0), 0
    for _ in range(1_500):
        path = "/".join([*rng.choices(["a", "b", "c", "deep", "up", "self", "alias", ".", "..", ".."], k=4), "x.yaml"])
        if Path("p", path).exists():
            write("p/main.yaml", f"tasks: {{a: {{use: {path}}}}}")
            main = rng.choice(["p/main.yaml", f"{tmp_path}/p/main.yaml", "p/deep/../../main.yaml"])
            assert scripts(by_cli(main)) == [os.path.relpath(Path("p", path).resolve().parent)], path
            found_count += 1
    assert found_count > 20


def test_parameter_file_warns_about_numbers_that_lose_digits(capsys: pytest.CaptureFixture[str]) -> None:
    write("params.yaml", "rate: 0.1\nversion: 3.10\n")
    assert read_params("params.yaml") == {"rate": 0.1, "version": 3.1}
    assert capsys.readouterr().err.startswith("warning: params.yaml:2:10: version: this value is parsed as the number")


def test_parameter_file_warns_about_curly_quotes(capsys: pytest.CaptureFixture[str]) -> None:
    write("params.yaml", "model: \u201cbig\u201d\n")
    read_params("params.yaml")
    assert "params.yaml:1:8: model: the curly quotes will be included" in capsys.readouterr().err


def test_extension_of_a_subworkflow_may_be_upper_case() -> None:
    write("main.yaml", "tasks: {a: {use: SUB.YAML}}")
    write("SUB.YAML", SUB)
    assert scripts(by_cli("main.yaml")) == ["echo größer"]


@pytest.mark.parametrize(
    ("name", "text", "hint"),
    [
        ("a.yaml", "```yaml\ntasks: {}\n```\n", "Markdown"),
        ("a.json", "```json\n{}\n```\n", "Markdown"),
        ("a.json", '{"name": "é",\n// note\n"tasks": {}}', "no comments"),
        ("a.json", "// note\n{}", "no comments"),
        ("a.json", '{"params": {"x": NaN}}', "finite numbers"),
    ],
)
def test_syntax_error_names_a_common_cause(name: str, text: str, hint: str) -> None:
    write(name, text)
    assert hint in by_cli(name).faults[0].hint


def test_parameter_file_with_a_leading_zero_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    write("params.yaml", "shard: 007\n")
    with pytest.raises(click.UsageError):
        read_params("params.yaml")
    assert "params.yaml:1:8: shard: this value is parsed as the number 7" in capsys.readouterr().err
