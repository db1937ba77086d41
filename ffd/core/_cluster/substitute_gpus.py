"""Decide when a batch system may give a task another GPU model than that of the task's pool.

A partition has three H100 nodes and one A100 node, so the *usual* model for `gpus: 1` is H100:

    the job for an H100 has to wait        the runtime asks for any model instead
    that job starts on the A100 node       the node is a *substitute*, and has `SUBSTITUTE_LABEL`
    an item runs out of GPU memory there   it uses no retry, and all items of the task now need the usual model
"""

from __future__ import annotations

import re
from typing import Final

from ffd.core._cluster.batch_pools import BatchFit, pack
from ffd.core._role_request import ask_of, groups_of
from ffd.core.model import Cause, Node
from ffd.core.spec import Task

SUBSTITUTE_LABEL: Final = "slurm-substitute-for"  # its value is the usual model
_OUT_OF_GPU_MEMORY: Final = re.compile(
    r"(?i:\b(?:cuda|hip)[^\n]{0,40}out.?of.?memory)"  # PyTorch, CuPy, NCCL and the drivers
    r"|cudaErrorMemoryAllocation|(?:BLAS|CUDNN)_STATUS_ALLOC_FAILED"
    r"|RESOURCE_EXHAUSTED: Out of memory|OOM when allocating tensor"  # JAX and TensorFlow
    r"|No available memory for the cache blocks|larger than the available KV cache memory"  # vLLM
)


def leaves_model_open(task: Task) -> bool:
    """Return whether a task requests GPUs, but names neither their model nor their memory."""
    requests = [request for request, _ in groups_of(ask_of(task), task.gang.replicas) if request.gpu_count]
    return bool(requests) and not any(request.gpu_types or request.gpu_memory_bytes for request in requests)


def is_one_node_job(task: Task, fit: BatchFit) -> bool:
    """Return whether the task's job always has one node. A larger job could get unlike models."""
    if task.gang.min_replicas:
        return False
    return task.gang.replicas == 1 or len(pack(fit.pool.node, ask_of(task), fit.gang)) == 1


def is_other_model(model: str, fit: BatchFit) -> bool:
    """Return whether a GPU model is known to differ from the usual one."""
    usual = fit.pool.node.gpu_type
    return bool(model and usual) and model != usual


def is_substitute(node: Node) -> bool:
    return SUBSTITUTE_LABEL in node.labels


def is_out_of_gpu_memory(cause: Cause) -> bool:
    return cause.kind == "error" and _OUT_OF_GPU_MEMORY.search(cause.tail) is not None
