"""A node pool that can grow."""

POOL = """
[kubernetes.pools.h100]
node_selector = {pool = "h100"}
max_nodes_count = 4
allocatable = {cpu = 90, memory = "1000Gi", "nvidia.com/gpu" = 8}
labels = {"nvidia.com/gpu.product" = "NVIDIA-H100-80GB-HBM3"}
"""
