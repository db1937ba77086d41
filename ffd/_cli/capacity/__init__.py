"""Commands for nodes, quotas and usage."""
