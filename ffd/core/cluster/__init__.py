"""Cluster inventory: node capacity, topology, GPU assignment and node health.

Start with `node_capacity`, for one node, and `capacity`, the index of all nodes. For failing hardware, read
`node_health`, `failure_history` and `streaks`.
"""
