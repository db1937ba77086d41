"""Commands for nodes, quotas, usage and storage, and for simulated clusters."""
