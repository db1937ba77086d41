"""Handlers for commands, reports and events. The tables in `core._step` dispatch to them."""
