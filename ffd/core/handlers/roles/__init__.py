"""Handlers for a gang with roles. Read them in this order: `role_launch`, `role_start`, `role_exits`, `role_stop`."""
