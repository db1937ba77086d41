"""Handlers that find out what went wrong with an attempt: its root cause, a hang, a stuck replica or the GPU driver."""
