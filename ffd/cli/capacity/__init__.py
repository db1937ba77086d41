"""Commands for nodes, quotas, usage and storage, and for simulated clusters.

Start with `cluster` for `ffd nodes`, `ffd gpus` and `ffd queue`, or with `tenants` for quotas and shares. Most other
commands have a module of the same name.
"""
