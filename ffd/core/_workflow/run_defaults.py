"""Compare a workflow file with a stored run that an earlier release compiled with other defaults."""

from __future__ import annotations

from msgspec.structs import replace

from ffd.core.spec import Spec


def with_defaults_of(stored: Spec, spec: Spec) -> Spec:
    """Return `spec` with the values that `stored` has for the fields that the file omits, and whose default changed.

    A run keeps the meaning that it was submitted with. Its unchanged file must still count as the same definition,
    for `ffd restart --with` and for an idempotency key.
    """
    if spec.is_fail_fast_unset:
        spec = replace(spec, fail_fast=stored.fail_fast, is_fail_fast_unset=stored.is_fail_fast_unset)
    return spec
