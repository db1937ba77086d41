"""Apply an earlier release's defaults to a newly compiled workflow, so that it compares equal to its stored run.

0.12.0 changed the default of `fail_fast`, and gave tasks with `checkpoint` an implied `retry`. Without these functions,
an unchanged file would look edited to `ffd restart --with` and to an idempotency key.
"""

from msgspec.structs import replace

from ffd.core.spec import Retry, Spec, Task


def with_defaults_of(stored: Spec, spec: Spec) -> Spec:
    """Return `spec` with the values that `stored` has for the fields that the file omits, and whose default changed.

    A run keeps the meaning that it was submitted with. Its unchanged file must still count as the same definition,
    for `ffd restart --with` and for an idempotency key.
    """
    if stored.is_fail_fast_unset:  # Only a release with today's defaults sets this.
        return spec
    if spec.is_fail_fast_unset:
        spec = replace(spec, fail_fast=stored.fail_fast, is_fail_fast_unset=False)
    without_retry = {task.name for task in (*stored.tasks, *stored.finally_tasks) if task.retry == Retry()}

    def with_stored_retry(task: Task) -> Task:
        return replace(task, retry=Retry()) if task.retry.is_implied and task.name in without_retry else task

    return replace(
        spec,
        tasks=tuple(map(with_stored_retry, spec.tasks)),
        finally_tasks=tuple(map(with_stored_retry, spec.finally_tasks)),
    )


def with_first_defaults(spec: Spec) -> Spec:
    """Return `spec` as 0.11.0 compiled its file, which is the form that the stored digests of retries cover."""
    tasks = tuple([replace(task, retry=Retry()) for task in (*spec.tasks, *spec.finally_tasks)])
    return replace(with_defaults_of(Spec(spec.name, tasks), spec), rules=min(spec.rules, 2))
