"""Test the errors and hints for the files and field names of other tools."""

import json
from typing import Any

import pytest

from ffd.compiler import Fault, compile_document, raw
from ffd.compiler.mistakes import foreign_fields
from ffd.compiler.source import compile_source

JOB = "apiVersion: kubeflow.org/v1\nkind: PyTorchJob\nmetadata: {name: a}\nspec: {x: 1}\n"
SERVICE = "apiVersion: v1\nkind: Service\nmetadata: {name: a}\n"
OBJECTS = [{"apiVersion": "v1", "kind": "Service"}, {"apiVersion": "batch/v1", "kind": "Job"}]
FOREIGN = {
    "one": (JOB, "a Kubernetes manifest (PyTorchJob)"),
    "several": (f"{SERVICE}---\n{JOB}---\n{SERVICE}", "a Kubernetes manifest (Service, PyTorchJob)"),
    "empty documents": (f"---\n# first\n---\n{JOB}---\n", "a Kubernetes manifest (PyTorchJob)"),
    "list": (
        json.dumps({"apiVersion": "v1", "kind": "List", "items": OBJECTS}),
        "a Kubernetes manifest (Service, Job)",
    ),
    "empty list": ("apiVersion: v1\nkind: List\nitems: [1]\n", "a Kubernetes manifest (List)"),
    "array": (json.dumps(OBJECTS), "a Kubernetes manifest (Service, Job)"),
    "argo": ("apiVersion: argoproj.io/v1alpha1\nkind: Workflow\n", "a Kubernetes manifest (Argo Workflow)"),
    "volcano": (
        "apiVersion: batch.volcano.sh/v1alpha1\nkind: Job\nspec: {tasks: []}\n",
        "a Kubernetes manifest (Volcano Job)",
    ),
    "helm": (JOB + "image: {{ .Values.image }}\n", "a Kubernetes manifest (PyTorchJob)"),
    "duplicate key": (JOB + "spec: {}\n", "a Kubernetes manifest (PyTorchJob)"),
    "broken second": (JOB + "---\na: [\n", "a Kubernetes manifest (PyTorchJob)"),
    "control character": ('apiVersion: v1\nkind: "a\\e"\n', "a Kubernetes manifest (a\\x1b)"),
    "skypilot": ("num_nodes: 2\nrun: train\n", "a SkyPilot task"),
    "accelerators": ("resources: {accelerators: 'H100:8'}\nrun: a\n  b\n", "a SkyPilot task"),
    "pipeline": ("name: both\n---\nsetup: a\nrun: b\n---\nrun: c\n", "a SkyPilot task"),
}


def errors_of(text: str) -> tuple[Fault, ...]:
    compiled = compile_source(text.encode())
    assert compiled.spec is None and not compiled.warnings
    return compiled.faults


@pytest.mark.parametrize(("text", "description"), FOREIGN.values(), ids=FOREIGN)
def test_a_foreign_file_gets_one_error_that_leads_to_the_guide(text: str, description: str) -> None:
    (error,) = errors_of(text)
    assert error.message == f"this is {description}, not an ffd workflow"
    assert "`ffd docs from-kubernetes`" in error.hint


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (JOB + "tasks: {a: {run: x}}\n", "unknown field `apiVersion`"),
        (JOB + "---\ntasks: {a: {run: x}}\n", "found a second YAML document"),
        ("tasks: {a: {run: x}}\n---\n" + JOB, "found a second YAML document"),
        ("run: train\nresources: {gpus: 1}\n", "unknown field `run`"),
        ("apiVersion: 1\nkind: [a]\n", "unknown field `apiVersion`"),
        ("a: [\n", "invalid YAML"),
    ],
)
def test_other_invalid_files_keep_their_errors(text: str, message: str) -> None:
    errors = errors_of(text)
    assert any(message in error.message for error in errors)
    assert not any("not an ffd workflow" in error.message for error in errors)


def test_arguments_without_a_command_get_a_hint_about_the_entrypoint() -> None:
    assert any("entrypoint" in error.hint for error in errors_of("tasks: {a: {image: b, args: [c]}}"))


def test_a_foreign_sub_workflow_is_named() -> None:
    compiled = compile_source(b"tasks: {a: {use: job.yaml}}", "main.yaml", documents={"job.yaml": JOB.encode()})
    assert [(error.file, "PyTorchJob" in error.message) for error in compiled.faults] == [("job.yaml", True)]


def document_with(struct: type, fields: dict[str, Any]) -> dict[str, Any]:
    """Return a workflow that has `fields` in a struct of the given type."""
    if struct is raw.RawDocument:
        return {"tasks": {"t": {"run": "x"}}, **fields}
    if struct is raw.RawRole:
        return {"tasks": {"t": {"roles": {"r": {"run": "x", **fields}}}}}
    nested = {
        raw.RawTask: fields,
        raw.RawGang: {"gang": fields},
        raw.RawResources: {"resources": fields},
        raw.RawRetry: {"retry": fields},
        raw.RawVolume: {"volumes": [{"claim": "a", "mount": "/a", **fields}]},
    }
    return {"tasks": {"t": {"run": "x", **nested[struct]}}}


def test_every_foreign_field_gets_its_hint_and_every_hint_names_a_real_field() -> None:
    for struct, counterparts in foreign_fields._COUNTERPARTS.items():
        for field, names, _ in counterparts:
            for name in names:
                (error,) = compile_document(document_with(struct, {name: 1})).faults
                assert error.hint.startswith(f"use `{field}`"), name
            outer, _, inner = field.partition(":")[0].partition(".")
            errors = compile_document(document_with(struct, {outer: {inner: 1} if inner else 1})).faults
            assert "unknown_field" not in [error.code for error in errors], field


@pytest.mark.parametrize(
    ("struct", "name", "hint"),
    [
        (raw.RawTask, "withItems", "use `foreach`"),
        (raw.RawTask, "user", "use `template` to name a pod template"),
        (raw.RawTask, "depends", "needs: {a: not-failed}"),
        (raw.RawTask, "dependencies", "needs: {a: not-failed}"),
        (raw.RawTask, "depends_on", "did you mean `needs`?"),
        (raw.RawRole, "backoffLimit", "in the task, next to `roles`, use `retry`"),
        (raw.RawGang, "slotsPerWorker", "in the task, next to `gang`, use `resources.gpus`: a gang has one process"),
        (raw.RawRole, "num_nodes", "use `replicas`"),
        (raw.RawDocument, "nodeSelector", "in a task or under `defaults`, use `resources.labels`"),
    ],
)
def test_the_hint_depends_on_where_the_field_is(struct: type, name: str, hint: str) -> None:
    (error,) = compile_document(document_with(struct, {name: 1})).faults
    assert hint in error.hint


@pytest.mark.parametrize("task", ["{run: x, gang: {replicas: VALUE}}", "{roles: {r: {run: x, replicas: VALUE}}}"])
@pytest.mark.parametrize(
    ("value", "hint"),
    [('"2"', "write 2 without quotes"), ("$NODES", "${{ params.nodes }}"), ('"{{ params.n }}"', "${{ params.nodes }}")],
)
def test_text_for_replicas_gets_an_error_at_its_position(task: str, value: str, hint: str) -> None:
    line = f"  t: {task}"
    (error,) = errors_of("tasks:\n" + line.replace("VALUE", value))
    assert (error.line, error.column) == (2, line.index("VALUE") + 1)
    assert error.message.startswith("expected an integer of at least 1 or an expression, got") and hint in error.hint
