"""Limits that bound the cost of validating a workflow file.

The limits reference is generated from the comments on the fields.
"""

import msgspec

from ffd.core.expr import LIMITS, ExprLimits


class DocumentLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Size limits for a workflow file. Each field name ends with its unit, such as `_bytes` or `_count`.

    Validation stops early when a file exceeds a limit, so even a huge file is rejected quickly. The error message names
    the exceeded limit.
    """

    source_bytes: int = 32 << 20  # Size of a JSON workflow file.
    yaml_bytes: int = 8 << 20  # Size of a YAML workflow file. YAML is much slower to parse than JSON.
    depth_count: int = 64  # Nesting depth of maps and lists. JSON and YAML aliases may get a few levels more.
    # Scalars, lists and maps in one file, after aliases are expanded. Keys do not count.
    expanded_nodes_count: int = 2_000_000
    # Estimated size of a workflow with all copies made: its text, and 8 bytes for each key and value.
    expanded_bytes: int = 128 << 20
    stored_bytes: int = 256 << 20  # Size of the compiled workflow, as MessagePack. Only the daemon checks this.
    # Tasks per workflow, including those under `finally`, those of sub-workflows, and those that ffd adds to resolve
    # Python environments. A task's items do not count.
    tasks_count: int = 200_000
    # Dependencies in one file, declared or inferred from expressions. Those that all copies of sub-workflows declare
    # have the same limit in total, including the ones that connect them to other tasks.
    edges_count: int = 2_000_000
    # Expressions in one file, counting each `${{ }}`, `when` and `foreach` expression. Fields that are evaluated at
    # submission, such as `image`, do not count.
    expressions_count: int = 200_000
    fanout_items_count: int = 100_000  # Items per task from `matrix` or a literal `foreach` list.
    params_count: int = 1_000  # Parameters per workflow file.
    outputs_count: int = 1_000  # Declared outputs per task. It may declare as many artifacts in addition.
    string_bytes: int = 1 << 20  # Characters in a script, a description, or a string in `files` or `with`.
    retries_count: int = 10_000  # Highest allowed value of `retry.max`.
    replicas_count: int = 100_000  # Replicas per gang. On Kubernetes, `FFD_HOSTS` allows about 2,500 per gang role.
    # Size of a workflow's parameter names and values as one JSON object, including defaults and the parameters of
    # sub-workflows.
    param_bytes: int = 256 << 10
    # Sub-workflows per workflow, counting nested ones and each copy in a fan-out. The command line and the SDK send up
    # to 200 distinct sub-workflow files, of 2 MiB in total.
    uses_count: int = 1_000
    used_tasks_count: int = 20_000  # Total tasks and parameters in all copies of all sub-workflows.
    use_depth_count: int = 8  # Nesting depth of sub-workflows.
    faults_count: int = 100  # Errors that are listed. Up to as many duplicate keys are listed in addition.
    expressions: ExprLimits = LIMITS
