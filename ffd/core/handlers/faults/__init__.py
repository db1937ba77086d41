"""Handlers that find out what went wrong with an attempt: its root cause, a hang, a stuck replica or the GPU driver.

Start with `root_cause`, and then read `hangs` and `peer_errors`. For failing hardware, start with `early_errors`, which
uses `rests` and `outages`.
"""
