"""Handlers for commands, reports and events. The tables in `core.step` dispatch to them."""
