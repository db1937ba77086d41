"""Test which fan-outs are refused because their items share a checkpoint directory."""

import pytest

from ffd.api.submit.item_checkpoints import item_checkpoint_doubts
from ffd.testing.builders import from_yaml

LIST = "foreach: [a, b], run: x"
GRID = "matrix: {lr: [1, 2], seed: [1, 2], size: [1]}, run: x"


def task(fields: str, path: str) -> str:
    return f"{{params: {{dir: /d}}, tasks: {{t: {{{fields}, checkpoint: {{path: '{path}'}}}}}}}}"


@pytest.mark.parametrize(
    ("fields", "path", "in_submit_dir", "lacking"),
    [
        (LIST, "/d/out", False, "item"),
        (LIST, "s3://bucket/out", False, "item"),
        (LIST, "${{ params.dir }}/out", False, "item"),
        (LIST, "$FFD_RUN_DIR/${{ run.id }}", False, "item"),
        ("foreach: [a, b], run: x $FFD_RUN_DIR/out", "$FFD_RUN_DIR/out", False, "item"),
        (LIST, "out", True, "item"),
        (f"{LIST}, workdir: /d", "out", False, "item"),
        (GRID, "/d/${{ matrix.lr }}", False, "matrix.seed"),
        (GRID, "/d/${{ matrix.lr }}-${{ matrix.seed }}", False, ""),
        (LIST, "out", False, ""),
        (LIST, "/d/${{ item }}", False, ""),
        (LIST, "$FFD_RUN_DIR/out", True, ""),
        (LIST + ", workdir: '${{ item }}'", "out", True, ""),
        ("foreach: [a], run: x", "/d/out", False, ""),
        ("run: x", "/d/out", False, ""),
        ("foreach: [a, b], run: 'x $FFD_CHECKPOINT_DIR/${{ item }}'", "/d/out", False, ""),
        ("foreach: [a, b], command: [x, '--to=/d/out/run-${{ item }}']", "/d/out", False, ""),
    ],
)
def test_a_shared_directory_is_found(fields: str, path: str, in_submit_dir: bool, lacking: str) -> None:
    doubts = item_checkpoint_doubts(from_yaml(task(fields, path)), {"dir": "/d"}, in_submit_dir)
    assert [f"add ${{{{ {lacking} }}}}" in doubt.text for doubt in doubts] == ([True] if lacking else [])


@pytest.mark.parametrize(
    ("fields", "is_shared_by_pods"),
    [
        ("workdir: /w, volumes: [{mount: /w, scratch: true}]", False),
        ("workdir: /w, volumes: [{mount: /w, scratch: true}, {mount: /d, claim: c}], template: any", False),
        ("workdir: /app", False),
        ("workdir: /app, template: any", True),
        ("workdir: /w, volumes: [{mount: /w, scratch: true}, {mount: /w/out, claim: c}]", True),
        ("workdir: '${{ params.dir }}', volumes: [{mount: /d, claim: c}]", True),
    ],
)
def test_pods_share_a_relative_path_only_on_a_volume(fields: str, is_shared_by_pods: bool) -> None:
    spec = from_yaml(task(f"{LIST}, {fields}", "out"))
    assert bool(item_checkpoint_doubts(spec, {"dir": "/d"}, in_submit_dir=False, in_pods=True)) == is_shared_by_pods
    assert item_checkpoint_doubts(spec, {"dir": "/d"}, in_submit_dir=False)


@pytest.mark.parametrize(("path", "count"), [("/d/out", 1), ("$FFD_RUN_DIR/out", 0), ("${{ params.dir }}", 0)])
def test_copies_of_a_sub_workflow_are_checked_too(path: str, count: int) -> None:
    use = f"foreach: [/a, /b, /c], with: {{dir: '${{{{ item }}}}'}}, use: {task('run: x', path)}"
    spec = from_yaml(f"tasks: {{s: {{{use}}}}}")
    params = {param.name: param.default for param in spec.params}
    assert len(item_checkpoint_doubts(spec, params, in_submit_dir=False)) == count


def test_stages_that_use_one_sub_workflow_may_share_a_directory() -> None:
    use = f"use: {task('run: x', '/d/out')}"
    spec = from_yaml(f"tasks: {{stage_1: {{{use}}}, stage_2: {{needs: [stage_1], {use}}}}}")
    assert item_checkpoint_doubts(spec, {}, in_submit_dir=False) == ()
