"""Handlers that change the cluster's nodes and tenants.

For nodes, start with `inventory` and `nodes`, then read `drain` and `quarantine`. For tenants, start with `tenants`.
"""
