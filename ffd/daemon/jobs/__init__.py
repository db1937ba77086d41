"""Periodic background jobs: retention, archiving, log shipping and schedules.

Start with `retention`, which uses `archiver`, `log_shipper` and `orphans`. For schedules, read `schedule_runner`.
"""
